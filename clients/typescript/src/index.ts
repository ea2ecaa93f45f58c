export { QuorateError, type Found } from "./answers.js";
export * from "./client.js";
export { counter, fields, newest, union, type Merge, type MergeFunction } from "./merges.js";
export type { CallOptions, ClientOptions } from "./nodes.js";
export { ExactNumber } from "./values.js";
