new WebSocket("/chat").onmessage = (message) => document.body.append(message.data);
