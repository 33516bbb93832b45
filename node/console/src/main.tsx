// Starts the console.
import { render } from "preact";
import { App } from "./app/App";
import { startRouter } from "./state/router";

startRouter();
render(<App />, document.body);
