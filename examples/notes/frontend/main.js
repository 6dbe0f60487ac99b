import { title } from "./title.js";

const [heading, form, status, list] = ["h1", "form", "p", "ul"].map((tag) => document.querySelector(tag));

async function load(options) {
  const response = await fetch("/api/notes", options);
  if (!response.ok) {
    status.textContent = `The API answered with ${response.status}.`;
    return;
  }
  const { notes } = await response.json();
  status.textContent = `${notes.length} saved`;
  list.replaceChildren(...notes.map((text) => Object.assign(document.createElement("li"), { textContent: text })));
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  const token = document.cookie.match(/csrftoken=(\w+)/)?.[1];
  load({ method: "POST", body: new FormData(form), headers: { "X-CSRFToken": token } });
  form.reset();
});

heading.textContent = title;
load();

// An edit of title.js appears without a reload.
import.meta.hot?.accept("./title.js", (updated) => (heading.textContent = updated.title));
