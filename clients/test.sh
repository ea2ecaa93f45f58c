#!/bin/sh
# Runs the tests of all clients side by side: clients/test.sh BINARY CACHE
# BINARY is the program quorate. The folder CACHE keeps the Python environment for the next run.
# With --prepare in place of BINARY, it only installs the packages and runs the lints.
set -eu
[ $# = 2 ] || { echo "Usage: $0 BINARY CACHE" >&2; exit 2; }
[ "$1" = --prepare ] || { [ -f "$1" ] && [ -x "$1" ]; } || { echo "$1 is not a program" >&2; exit 2; }

for program in node npm python3 "${CHROMIUM:-/usr/bin/chromium}"; do
  command -v "$program" >/dev/null || { echo "$program is missing: make test-clients installs it" >&2; exit 2; }
done

mkdir -p "$2"
QUORATE=$(realpath -- "$1") cache=$(realpath "$2") TMPDIR=$(mktemp -d)
export QUORATE TMPDIR
cd "$(dirname "$0")"

suites=
end() {
  kill $suites 2>/dev/null || true # `timeout` passes the signal on to all that it started
  wait
  for suite in $suites; do kill -s KILL -- "-$suite" 2>/dev/null || true; done
  rm -rf "$TMPDIR"
}
trap end EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# Runs a command, and prints its output only if it fails.
quietly() { "$@" >"$TMPDIR/log" 2>&1 || { cat "$TMPDIR/log"; echo "Failed: $*"; exit 1; }; }

for folder in typescript example; do
  cmp -s $folder/package-lock.json $folder/node_modules/installed && continue
  quietly npm ci --ignore-scripts --prefix $folder
  cp $folder/package-lock.json $folder/node_modules/installed
done
quietly npm run build --prefix typescript
if ! cmp -s python/pyproject.toml "$cache/installed"; then
  quietly python3 -m venv --clear "$cache/venv"
  quietly "$cache/venv/bin/pip" install "./python[test]"
  cp python/pyproject.toml "$cache/installed"
fi
quietly ./lint.sh "$cache/venv"
[ "$1" != --prepare ] || exit 0

start() { # FOLDER COMMAND...
  folder=$1 && shift
  (cd "$folder" && exec timeout -k 15 600 "$@") >"$TMPDIR/$folder" 2>&1 &
  suites="$suites $!"
}
# The environment may be older than the source, or of another clone.
start python env PYTHONPATH="$PWD/python/src" "$cache/venv/bin/pytest"
start typescript npm test --ignore-scripts # without `pretest`, which builds again
start example npm test --ignore-scripts

set -- $suites
failed=0
for folder in python typescript example; do
  if wait "$1"; then
    echo "$folder: passed"
  else
    cat "$TMPDIR/$folder"
    echo "$folder: failed"
    failed=1
  fi
  shift
done
exit $failed
