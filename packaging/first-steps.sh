#!/usr/bin/env bash
# Runs the commands of the README in a fresh clone, and says how long they took. Those of Compose
# are left to tests/docker.
#
#   packaging/first-steps.sh [DIRECTORY]     # the clone is kept there, if it is given
set -euo pipefail
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT
git clone -q "$(dirname "$0")/.." "${1:-$work/clone}"
cd "${1:-$work/clone}"
export XDG_DATA_HOME=$work
unset CARGO_TARGET_DIR

section() { sed -n "/^## $1\$/,/^## /p" README.md; }
commands() { section "$1" | awk '/^```/ { inside = $0 == "```sh"; next } inside'; }

# Nothing is sent to the ports before this cluster says that they are its own.
eval "exec $(grep '^cargo dev ' README.md)" >"$work/said" 2>&1 &
until grep -qs 'http://127.0.0.1:8080' "$work/said"; do
	kill -0 $! 2>/dev/null || { tail "$work/said" >&2 && exit 1; }
	sleep 1
done
echo "the cluster runs after $SECONDS s"
served=$SECONDS
typed=$({ section "One minute" && section "Use it"; } | sed -n 's/^\$ //p' | bash -e 2>/dev/null)
grep -qF '"value":["milk and tea"]' <<<"$typed" || { echo "$typed" >&2 && exit 1; }
commands "Use it" | bash -e | tail -n 1 | grep -x "{'milk': 2}"
echo "the application has run after $SECONDS s"
eval "$(grep '^cargo test ' README.md)" >"$work/tested" 2>&1 || { tail -n 50 "$work/tested" >&2 && exit 1; }
grep -E '^ +(Finished|Running)|^test result' "$work/tested"
echo "the tests have passed $((SECONDS - served)) s after the cluster's start"
