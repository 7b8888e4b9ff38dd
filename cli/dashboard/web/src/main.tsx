// Starts the page.
import { render } from "preact";
import { startSession } from "./session";
import { Shell } from "./shell";

void startSession();
render(<Shell />, document.body);
