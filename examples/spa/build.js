// Writes dist/ as a bundler does: the script gets its hash in its name, so that browsers can cache it forever.
import { createHash } from "node:crypto";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";

const script = readFileSync("src/main.js");
const path = `/assets/main-${createHash("sha256").update(script).digest("hex").slice(0, 8)}.js`;
mkdirSync("dist/assets", { recursive: true });
writeFileSync(`dist${path}`, script);
writeFileSync("dist/index.html", readFileSync("src/index.html", "utf8").replace("/main.js", path));
