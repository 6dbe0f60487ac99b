// The table of flows below the map.

import { html } from "./dom.js";
import { collect } from "./model.js";
import { clock, count, duration, joined } from "./words.js";

/** The filter searches this many flows, and the table shows this many of the matches. */
export const MAX_FLOWS = 1000;
const MAX_ROWS = 100;

export const verdictColor = (verdict) => ({ denied: "red", refused: "amber", failed: "amber" })[verdict] ?? "";
export const target = (flow) => flow.service ?? flow.dns_name ?? flow.destination;

const cells = (flow) => [
  clock(flow.time),
  flow.client,
  !flow.service && flow.dns_name ? `${flow.dns_name} (${flow.destination})` : target(flow),
  flow.port ? `${flow.port}/${flow.protocol}` : flow.protocol === "icmp" ? "ping" : "DNS",
  flow.host ?? "",
  flow.verdict,
  verdictColor(flow.verdict) || flow.verdict === "audit" ? (flow.rule ?? "") : duration(flow.setup_us),
];

/** Flows that are equal in these respects share a row, so that health checks do not fill the table. */
const sameness = (flow) => JSON.stringify([...cells(flow).slice(1, -1), flow.rule]);

/** The rows that contain all words of `filter`, newest first, and a sentence about them. */
export function flowTable(flows, filter) {
  const words = filter.toLowerCase().split(/\s+/);
  const isMatch = (flow) => words.every((word) => cells(flow).slice(1).join("\n").toLowerCase().includes(word));
  const found = flows.filter(isMatch).reverse();
  const repeats = [...collect(found, sameness).values()];
  const rows = repeats.slice(0, MAX_ROWS).map((same) => {
    const texts = cells(same[0]);
    texts.push(joined(texts.pop(), same.length > 1 && count(same.length, "time")));
    return html("tr", {}, texts.map((text, place) => html("td", { class: place === 5 ? verdictColor(text) : "" }, text)));
  });
  const shown = repeats.length > MAX_ROWS ? `; the newest ${MAX_ROWS} rows are shown` : "";
  const older = flows.length >= MAX_FLOWS ? ". Older flows are not searched: choose a verdict, or use `appswitch flows`." : "";
  return { rows, summary: `${found.length} of the last ${count(flows.length, "flow")}${shown}${older}` };
}
