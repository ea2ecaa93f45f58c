export { QuorateError, type Found, type ValueType } from "./answers.js";
export type { FieldChanges, Members } from "./changes.js";
export * from "./client.js";
export { counter, fields, newest, union, type Merge, type MergeFunction } from "./merges.js";
export type { CallOptions, ClientOptions } from "./nodes.js";
export { ExactNumber } from "./values.js";
