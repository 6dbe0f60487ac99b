// Usage: get_deno.js [FILE]. Prints the status and the body of the reply to a GET, or to a POST of the file.
const options = Deno.args.length ? { method: "POST", body: Deno.readFileSync(Deno.args[0]) } : {};
try {
  const response = await fetch("http://web/", options);
  console.log(response.status);
  await response.body.pipeTo(Deno.stdout.writable);
} catch (error) {
  console.error(String(error.cause ?? error));
}
