// Has the Chromium in Playwright's cache compute a number.
const { chromium } = require("playwright-core");

async function main() {
  const browser = await chromium.launch({ channel: "chromium" });
  const page = await browser.newPage();
  console.log(await page.evaluate("6 * 7"));
  await browser.close();
}

main();
