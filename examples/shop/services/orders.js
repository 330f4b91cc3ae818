// Stores orders in PostgreSQL, and asks the catalog service for prices. It has no sign-in code.

import pg from "pg";
import { BadRequest, INTERNAL_PORT, PUBLIC_PORT, call, serve } from "./http.js";

// PGHOST, PGUSER and PGPASSWORD configure it.
const database = new pg.Pool({ connectionTimeoutMillis: 5000, allowExitOnIdle: true }).on("error", console.error);
const rows = async (text, ...values) => (await database.query(text, values)).rows;

// The lock keeps two pods from creating the table at once.
await database.query(`
  SELECT pg_advisory_xact_lock(1);
  CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, customer text NOT NULL, product text NOT NULL, cents int NOT NULL)`);

function user(headers) {
  if (!headers["x-auth-request-user"]) throw new Error("the route has no sign-in");
  return decodeURIComponent(headers["x-auth-request-user"]);
}

serve(INTERNAL_PORT, {
  "GET /sold": async () => {
    const counts = await rows("SELECT product, count(*)::int FROM orders GROUP BY product");
    return Object.fromEntries(counts.map(({ product, count }) => [product, count]));
  },
});

serve(PUBLIC_PORT, {
  "GET /api/orders": async ({ headers }) => ({
    user: user(headers),
    orders: await rows("SELECT * FROM orders WHERE customer = $1 ORDER BY id DESC LIMIT 100", user(headers)),
  }),
  "POST /api/orders": async ({ query, headers }) => {
    const product = (await call("catalog", "/products")).find(({ id }) => id === query.get("product"));
    if (!product) throw new BadRequest("unknown product");
    const insert = "INSERT INTO orders (customer, product, cents) VALUES ($1, $2, $3) RETURNING *";
    return (await rows(insert, user(headers), product.id, product.cents))[0];
  },
  // The Ingress `admin` admits only the group `admins`.
  "GET /api/admin/orders": async () => ({ orders: await rows("SELECT * FROM orders ORDER BY id DESC LIMIT 100") }),
});
