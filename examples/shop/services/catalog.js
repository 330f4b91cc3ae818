// Lists the products of a ConfigMap, and asks the orders service how many were sold.

import { INTERNAL_PORT, PUBLIC_PORT, call, serve } from "./http.js";

const products = JSON.parse(process.env.PRODUCTS);

serve(INTERNAL_PORT, { "GET /products": () => products });

serve(PUBLIC_PORT, {
  "GET /api/products": async () => {
    const sold = await call("orders", "/sold");
    return {
      version: process.env.VERSION,
      products: products.map((product) => ({ ...product, sold: sold[product.id] ?? 0 })),
    };
  },
});
