// The table of flows below the map.

import { html } from "./dom.js";
import { clock, count, duration } from "./words.js";

/** The filter searches this many flows, and the table shows this many of the matches. */
export const MAX_FLOWS = 1000;
const MAX_ROWS = 100;

export const verdictColor = (verdict) => ({ denied: "red", refused: "amber", failed: "amber" })[verdict] ?? "";
export const target = (flow) => flow.service ?? flow.dns_name ?? flow.destination;

const cells = (flow) => [
  clock(flow.time),
  flow.client,
  !flow.service && flow.dns_name ? `${flow.dns_name} (${flow.destination})` : target(flow),
  flow.port ? `${flow.port}/${flow.protocol}` : "DNS",
  flow.host ?? "",
  flow.verdict,
  verdictColor(flow.verdict) || flow.verdict === "audit" ? (flow.rule ?? "") : duration(flow.setup_us),
];

/** The rows that contain all words of `filter`, newest first, and a sentence about them. */
export function flowTable(flows, filter) {
  const words = filter.toLowerCase().split(/\s+/);
  const found = flows
    .map(cells)
    .filter((texts) => words.every((word) => texts.slice(1).join("\n").toLowerCase().includes(word)))
    .reverse();
  const rows = found.slice(0, MAX_ROWS).map((texts) =>
    html("tr", {}, texts.map((text, place) => html("td", { class: place === 5 ? verdictColor(text) : "" }, text))));
  const shown = found.length > MAX_ROWS ? `; the newest ${MAX_ROWS} are shown` : "";
  return { rows, summary: `${found.length} of the last ${count(flows.length, "flow")}${shown}` };
}
