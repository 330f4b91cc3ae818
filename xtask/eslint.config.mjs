// `cargo xtask test` copies this file next to the packages that it imports.
import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { ignores: ["examples/spa/src/**"], languageOptions: { globals: globals.node } },
  { files: ["examples/spa/src/**"], languageOptions: { globals: globals.browser } },
];
