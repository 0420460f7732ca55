{{ config(materialized="table") }}
select shop, sum(price) as price from {{ ref('history') }} group by shop
