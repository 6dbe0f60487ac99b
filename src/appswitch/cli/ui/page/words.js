// Numbers and commands as people read them.

const SHORT = new Intl.NumberFormat("en", { notation: "compact" });

export const number = (value) => SHORT.format(value);
export const rate = (value) => (value > 0 && value < 0.1 ? "<0.1" : number(Math.round(10 * value) / 10));
export const count = (many, noun) => `${many.toLocaleString("en")} ${noun}${many === 1 ? "" : "s"}`;
export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");
export const joined = (...parts) => parts.filter((part) => part).join(" · ");

/** One line about a fault of `appswitch fault`. */
export const faultNote = ({ id, effect, from, to, hits }) =>
  `Injected fault ${id}: ${effect ?? "cut"} from ${from ?? "all clients"} to ${to}, ${count(hits, "hit")}`;

export function duration(microseconds) {
  if (microseconds == null) return "";
  if (microseconds < 1e3) return `${microseconds} µs`;
  return microseconds < 1e6 ? `${number(microseconds / 1e3)} ms` : `${number(microseconds / 1e6)} s`;
}

/** Cuts in the middle, for names often differ only at their end. */
export function shorten(text, most) {
  const letters = [...text];
  return letters.length <= most ? text : [...letters.slice(0, most - 9), "…", ...letters.slice(-8)].join("");
}

/** A command line in which a shell finds just these words. */
export const commandLine = (words) =>
  words.map((word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(" ");
