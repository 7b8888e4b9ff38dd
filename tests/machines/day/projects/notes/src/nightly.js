// Stores and prints a report.
const { database } = require("./settings");

database.query("insert into reports (notes) select count(*) from notes returning notes").then(({ rows }) => {
  console.log(`Report: ${rows[0].notes} notes`);
  return database.end();
});
