import { defineConfig } from "vitest/config";

export default defineConfig({
  // The console reads values by the same rule as this client, and is tested beside it.
  server: { fs: { allow: [".", "../../src/http/console"] } },
  test: { globalSetup: "test/setup.ts", testTimeout: 30_000, hookTimeout: 30_000, maxWorkers: 2 },
});
