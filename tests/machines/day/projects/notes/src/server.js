// The site: notes in PostgreSQL, a queue for the worker, uploads and a chat. The HTTP server has Node's defaults.
const { pbkdf2Sync } = require("node:crypto");
const { Queue } = require("bullmq");
const express = require("express");
const multer = require("multer");
const { WebSocketServer } = require("ws");
const { TITLE, database, redis } = require("./settings");

const queue = new Queue("index", { connection: redis });
const app = express();
app.use(express.urlencoded());
app.use("/static", express.static("public"));
app.use("/uploads", express.static("uploads"));

async function addNote(request, response) {
  const { rows } = await database.query("insert into notes (body) values ($1) returning id", [request.body.text]);
  await queue.add("note", rows[0], { removeOnComplete: true });
  response.send("saved");
}

// A password hash blocks the event loop, and so delays the timers that close idle connections.
function checkPassword(request, response, next) {
  pbkdf2Sync(request.body.text, "salt", 50_000, 32, "sha256");
  next();
}

app.get("/", async (request, response) => {
  const { rows } = await database.query("select id from notes order by id desc limit 20");
  response.send(`<h1>${TITLE}</h1>${rows.map((note) => `<p>Note ${note.id}</p>`).join("")}`);
});
app.post("/notes", addNote);
app.post("/signed-notes", checkPassword, addNote);
app.post("/uploads", multer({ dest: "uploads" }).single("file"), (request, response) => {
  response.send(`/uploads/${request.file.filename}`);
});

const server = app.listen(3000);
const chat = new WebSocketServer({ server, path: "/chat" });
chat.on("connection", (socket) => {
  socket.on("message", (message) => socket.send(message.toString()));
  socket.on("error", console.error);
});

process.on("SIGTERM", () => {
  chat.clients.forEach((socket) => socket.close(1001));
  server.close(() => process.exit());
});
