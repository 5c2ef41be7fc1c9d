// Writes the types of the API's messages. The suite `interface` keeps schemas.json equal to the supervisor's OpenAPI document.

import { readFileSync, writeFileSync } from "node:fs";
import generate, { astToString } from "openapi-typescript";

const schemas = JSON.parse(readFileSync("schemas.json", "utf8"));
const document = { openapi: "3.1.0", info: { title: "", version: "" }, components: { schemas } };
const options = { defaultNonNullable: false, rootTypes: true, rootTypesNoSchemaPrefix: true };
writeFileSync("src/api/messages.ts", astToString(await generate(document, options)));
