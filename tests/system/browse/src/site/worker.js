onmessage = (message) =>
  message.waitUntil(
    fetch("http://localhost:9000/")
      .then((answer) => answer.text())
      .then((text) => message.source.postMessage(text)),
  );
