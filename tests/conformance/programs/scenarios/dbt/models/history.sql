{{ config(materialized="incremental", unique_key="id") }}
select * from {{ ref('cleaned') }}
{% if is_incremental() %} where batch > (select max(batch) from {{ this }}) {% endif %}
