// Tells textual.js where the websocket is, and lets keys work without a click.
addEventListener("DOMContentLoaded", () => {
  const terminal = document.querySelector(".textual-terminal");
  terminal.dataset.sessionWebsocketUrl = `ws://${location.host}${location.pathname}ws`;
  const focus = () => terminal.querySelector("textarea").focus();
  new MutationObserver(focus).observe(terminal, { attributeFilter: ["class"] }); // it has connected
});
