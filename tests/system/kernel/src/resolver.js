// Does what resolver.c does. Node reports no canonical name, so the reverse name from c-ares takes its place.
const dns = require("dns").promises;
const readline = require("readline");

async function describe(name) {
  const { address } = await dns.lookup(name);
  const byCares = await dns.reverse(address).catch(() => []);
  const { hostname } = await dns.lookupService(address, 80).catch(() => ({}));
  return [address, ...byCares, hostname].join(" ");
}

readline.createInterface({ input: process.stdin }).on("line", async (line) => {
  const value = await describe(JSON.parse(line)).catch(() => "failed");
  console.log(JSON.stringify({ value }));
});
