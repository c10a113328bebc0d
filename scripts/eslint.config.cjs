// The ESLint configuration of scripts/lint-js.

const globals = require("globals");

module.exports = [
  require("@eslint/js").configs.recommended,
  { languageOptions: { globals: { ...globals.browser, uPlot: "readonly" } } },
  { files: ["**/*.cjs"], languageOptions: { globals: globals.node } },
];
