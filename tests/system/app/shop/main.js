import { title } from "./title.js";

// The list keeps every title since the page was loaded.
function show(text) {
  document.querySelector("ol").appendChild(document.createElement("li")).textContent = text;
}

show(title);
import.meta.hot.accept("./title.js", (module) => show(module.title));
import.meta.hot.on("shop:pong", () => (document.querySelector("#socket").textContent = "connected"));
import.meta.hot.send("shop:ping");
