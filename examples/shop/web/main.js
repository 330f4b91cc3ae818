// The page holds no token. The browser sends the session cookie, and the ingress proxy checks it.

const SIGN_IN = "/.corten/sign-in?return=/";
const SIGN_OUT = "/.corten/sign-out?return=/";
const element = (id) => document.getElementById(id);
const price = (cents) => `€${(cents / 100).toFixed(2)}`;

async function api(path, method = "GET") {
  const response = await fetch(`/api/${path}`, { method });
  if (response.status === 401) location.assign(SIGN_IN);
  if (!response.ok) throw new Error(`Request failed: ${response.status} ${await response.text()}`);
  return response.json();
}

/** Runs an action, and shows its error. */
function run(action) {
  element("error").textContent = "";
  action().catch((error) => (element("error").textContent = error.message));
}

function listItem(...content) {
  const item = document.createElement("li");
  item.append(...content);
  return item;
}

async function showSession() {
  const response = await fetch("/api/orders");
  if (response.ok) element("user").textContent = `Signed in as ${(await response.json()).user}.`;
  Object.assign(element("session"), response.ok ? { href: SIGN_OUT, text: "Sign out" } : { href: SIGN_IN, text: "Sign in" });
}

async function showProducts() {
  const items = (await api("products")).products.map(({ id, name, cents, sold }) => {
    const button = Object.assign(document.createElement("button"), { textContent: "Buy", onclick: () => run(() => buy(id)) });
    return listItem(`${name}, ${price(cents)}, ${sold} sold`, button);
  });
  element("products").replaceChildren(...items);
}

async function showOrders(path) {
  const { orders } = await api(path);
  const items = orders.map(({ customer, product, cents }) => listItem(`${customer}: ${product}, ${price(cents)}`));
  element("orders").replaceChildren(...(items.length > 0 ? items : [listItem("No orders")]));
}

async function buy(id) {
  await api(`orders?product=${encodeURIComponent(id)}`, "POST");
  await Promise.all([showProducts(), showOrders("orders")]);
}

async function showVersions() {
  element("versions").replaceChildren();
  const counts = new Map();
  for (let sent = 0; sent < 100; sent++) {
    const { version } = await api("products");
    counts.set(version, (counts.get(version) ?? 0) + 1);
  }
  const items = [...counts].sort().map(([version, count]) => listItem(`Version ${version}: ${count} %`));
  element("versions").replaceChildren(...items);
}

element("own").onclick = () => run(() => showOrders("orders"));
element("all").onclick = () => run(() => showOrders("admin/orders"));
element("sample").onclick = () => run(showVersions);
run(() => Promise.all([showSession(), showProducts()]));
