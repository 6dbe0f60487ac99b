// Collects in `headings` each text that the page's h1 has from now on.
window.headings = new Set();
const record = () => document.querySelectorAll("h1").forEach((heading) => window.headings.add(heading.textContent));
new MutationObserver(record).observe(document, { subtree: true, childList: true, characterData: true });
record();
