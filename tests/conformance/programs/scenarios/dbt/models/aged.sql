with final as (
    select id, date('2000-01-01', (id % 2 * 500) || ' years') < current_date as is_due
    from {{ ref('sale') }}
)
select * from final
