// Used by .ci/lint, which installs these packages.
const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  js.configs.recommended,
  { files: ["**/assets/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["**/assets/**"], languageOptions: { globals: globals.node } },
];
