// Sums up the states of a service's instances, or of a part's rows in `app ps`, as a text and a color. No I/O.

import { collect } from "./model.js";

/** Nothing is wrong in these states. Only its own host knows whether a step has run, so `unknown` is one of them. */
const GOOD = ["up", "ready", "running", "done", "unknown"];
/** These states pass by themselves, or somebody has asked for them. Any other is a failure. */
const MILD = ["slow", "waiting", "starting", "draining", "stopping", "stopped", "exited", "orphaned"];
/** An instance in one of these states does its work. */
const WORKING = [...GOOD, "slow", "orphaned"];

/** The color is red if none of the rows works and one has failed, and amber for any other trouble. */
export function healthOf(rows) {
  const troubled = rows.filter((row) => !GOOD.includes(row.state));
  const words = ([state, { length }]) => (length === rows.length ? state : `${length}/${rows.length} ${state}`);
  const named = troubled.length ? troubled : rows.filter((row) => row.state !== "up");
  const isDown = !rows.some((row) => WORKING.includes(row.state));
  const hasFailed = troubled.some((row) => !MILD.includes(row.state));
  return {
    text: [...collect(named, (row) => row.state)].map(words).sort().join(", "),
    color: troubled.length ? (isDown && hasFailed ? "red" : "amber") : "",
    reason: troubled.map((row) => row.detail || row.state_reason).find((text) => text),
  };
}

/** The health of a part. Its runner knows neither of a stalled listener, nor of a server that died under a file watcher. */
export function healthOfPart({ parts, instances }, hasLostListener) {
  const [own, listeners] = [healthOf(parts), healthOf(instances)];
  if (own.color) return own;
  if (listeners.color) return { ...listeners, text: `${own.text}, ${listeners.text}` };
  if (hasLostListener) return { text: `${own.text}, not listening`, color: "amber", reason: "it runs, but has closed its port" };
  return own;
}
