import { defineConfig } from "vite";

// `npm run dev` forwards API requests to a cluster. Its certificate comes from the cluster's own CA.
const cluster = { target: process.env.CORTEN_SERVER ?? "https://127.0.0.1:6443", secure: false, ws: true };

export default defineConfig({
  base: "/ui/",
  // The server replaces this with the nonce of each response's Content-Security-Policy.
  html: { cspNonce: "__CSP_NONCE__" },
  build: {
    emptyOutDir: true,
    assetsInlineLimit: 0,
    license: { fileName: "licenses.md" },
    // The libraries' "use client" directives matter only for server rendering.
    rolldownOptions: { onLog: (level, log, print) => log.code === "MODULE_LEVEL_DIRECTIVE" || print(level, log) },
  },
  server: { proxy: { "^/(api|apis|corten|version|ui/session)([/?]|$)": cluster } },
  test: { include: ["src/**/*.test.ts"] },
});
