// Tells textual.js where the websocket is, and lets keys work without a click.
addEventListener("DOMContentLoaded", () => {
  const terminal = document.querySelector(".textual-terminal");
  terminal.dataset.sessionWebsocketUrl = `ws://${location.host}${location.pathname}ws`;
  const focus = () => terminal.querySelector("textarea").focus();
  new MutationObserver(focus).observe(terminal, { attributeFilter: ["class"] }); // it has connected
});

// The server closes a tab that sends too large a message, so a long paste goes in pieces.
const PIECE_CHARACTERS = 8192;
const send = WebSocket.prototype.send;
WebSocket.prototype.send = function (message) {
  const [kind, text] = JSON.parse(message);
  if (kind !== "stdin") return send.call(this, message);
  const characters = Array.from(text);
  for (let start = 0; start < characters.length; start += PIECE_CHARACTERS) {
    send.call(this, JSON.stringify([kind, characters.slice(start, start + PIECE_CHARACTERS).join("")]));
  }
};
