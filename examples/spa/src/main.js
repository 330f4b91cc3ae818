const pages = {
  "/": async () => "Built and served by Corten.",
  "/greeting": async () => (await (await fetch("/api/greeting")).json()).message,
};

async function render() {
  const page = pages[location.pathname] ?? (async () => "Not found.");
  document.querySelector("main").textContent = await page().catch(() => "The service is unavailable.");
}

for (const link of document.querySelectorAll("nav a")) {
  link.addEventListener("click", (event) => {
    event.preventDefault();
    history.pushState(null, "", link.href);
    render();
  });
}
addEventListener("popstate", render);
render();
