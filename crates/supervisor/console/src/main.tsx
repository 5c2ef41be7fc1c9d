import { render } from "preact";
import { App } from "./App";
import "./styles/theme.css";
import "./styles/controls.css";
import "./styles/layout.css";
import "./styles/database.css";

render(<App />, document.body.appendChild(document.createElement("div")));
