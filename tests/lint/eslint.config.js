const js = require('@eslint/js');
const globals = require('globals');

module.exports = [
  js.configs.recommended,
  { files: ['src/**/*.js'], languageOptions: { sourceType: 'script', globals: globals.browser } },
  { ignores: ['src/**'], languageOptions: { globals: globals.node } },
];
