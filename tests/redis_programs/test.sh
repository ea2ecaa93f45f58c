#!/bin/sh
# Runs programs that were written for Redis, unchanged, against Redis and against three nodes:
#
#   tests/redis_programs/test.sh BINARY CACHE [ARGUMENTS OF PYTEST]
#
# BINARY is the program quorate. The folder CACHE keeps the Python environment and a newer PHP for the next run.
# The argument --without-redis skips the runs against Redis, and the slow tests, which are marked `full`.
# The argument more.py chooses go-redis and the sessions of Spring and PHP instead.
# With --prepare in place of BINARY, it only installs the packages and checks the types.
set -eu
[ $# -ge 2 ] || { echo "Usage: $0 BINARY CACHE [ARGUMENTS OF PYTEST]" >&2; exit 2; }
[ "$1" = --prepare ] || { [ -f "$1" ] && [ -x "$1" ]; } || { echo "$1 is not a program" >&2; exit 2; }

for program in node npm python3 javac mvn; do
  command -v $program >/dev/null || { echo "$program is missing: make test-clients installs it" >&2; exit 2; }
done
missing=
for it in php:php-cli redis-server:redis-server redis-cli:redis-tools sidekiq:ruby-sidekiq haproxy:haproxy; do
  command -v "${it%%:*}" >/dev/null || missing="$missing ${it##*:}"
done
php -m 2>/dev/null | grep -qx redis || missing="$missing php-redis"
for it in Cache:cache Redis:redis; do
  php -r "require 'Illuminate/${it%%:*}/autoload.php';" >/dev/null 2>&1 || missing="$missing php-illuminate-${it##*:}"
done
[ -z "$missing" ] || { echo "Debian packages are missing: apt install$missing" >&2; exit 2; }

mkdir -p "$2"
QUORATE=$(realpath -- "$1") CACHE=$(realpath "$2")
export QUORATE CACHE
venv=$CACHE/redis-venv mode=$1
shift 2
cd "$(dirname "$0")"

if ! cmp -s node/package-lock.json node/node_modules/installed; then
  npm ci --prefix node --loglevel error
  cp node/package-lock.json node/node_modules/installed
fi
if ! cmp -s requirements.txt "$venv/installed"; then
  python3 -m venv --clear "$venv"
  "$venv/bin/pip" install -q -r requirements.txt
  cp requirements.txt "$venv/installed"
fi
"$venv/bin/mypy" --cache-dir "$venv/mypy" --no-error-summary
[ "$mode" != --prepare ] || exit 0
case " $* " in *" --without-redis "*) seconds=900 ;; *) seconds=7200 ;; esac
exec timeout -k 15 "$seconds" "$venv/bin/pytest" "$@"
