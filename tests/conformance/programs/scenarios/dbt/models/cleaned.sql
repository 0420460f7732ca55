select id, upper(shop) as shop, price, batch from {{ ref('sale') }}
