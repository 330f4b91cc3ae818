// `cargo xtask test` copies this file next to the packages that it imports.
import js from "@eslint/js";
import globals from "globals";

const pages = ["examples/spa/src/**", "examples/shop/web/**"];

export default [
  js.configs.recommended,
  { ignores: pages, languageOptions: { globals: globals.node } },
  { files: pages, languageOptions: { globals: globals.browser } },
];
