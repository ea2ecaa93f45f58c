#!/bin/sh
# Lints every Python, TypeScript and JavaScript file of the repository, and checks the types of the first two:
#
#   clients/lint.sh VENV
#
# VENV is a Python environment with clients/python[test], and `npm ci` has run in clients/typescript.
# clients/test.sh prepares both. ruff.toml and biome.jsonc list the exceptions.
set -eu
[ $# = 1 ] || { echo "Usage: $0 VENV" >&2; exit 2; }
venv=$(realpath "$1")
cd "$(dirname "$0")/.."
PATH=$venv/bin:$PWD/clients/typescript/node_modules/.bin:$PATH

ruff check --no-cache --quiet
ruff format --no-cache --quiet --check
# tests/redis_programs and tests/applications check the types in their folders, which need other packages.
ruff check --no-cache --show-files | grep -E '\.pyi?$' | grep -vF -e "$(pwd -P)/tests/redis_programs/" -e "$(pwd -P)/tests/applications/" |
  xargs -d '\n' mypy --config-file clients/python/pyproject.toml --cache-dir "$venv/mypy" --no-error-summary

biome lint --error-on-warnings
tsc -p clients/typescript/test
