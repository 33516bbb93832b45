// Starts the console.
import { render } from "preact";
import { App } from "./app/App";
import { returnFromProvider } from "./app/oidc";
import { startRouter } from "./state/router";

startRouter();
void returnFromProvider();
render(<App />, document.body);
