{{ config(materialized="table") }}
with aged as (select * from {{ ref('aged') }}),
final as (select id from aged where is_due)
select * from final
