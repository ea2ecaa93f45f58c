#!/usr/bin/env bash
# Runs `make test` or `make test-full`, and then prints the time of each stage and the slowest tests.
#
#   tests/gate.sh test|test-full [STAGE...]      all stages by default
#
# A failed test does not end the run, so that one run shows every failure. Nothing is retried.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
case ${1:-} in
test) tier='make test' is_full=false ;;
test-full) tier='make test(-full)?' is_full=true && export ALL_SEEDS=1 ;;
*) echo "usage: $0 test|test-full [STAGE...]" >&2 && exit 2 ;;
esac
shift
stages=(program tools models lint libraries release nodes units waiting busy clients redis packages alone)
# These only compute, and most later ones wait. So these run beside them, with the time that they leave.
background=' models lint libraries release nodes '
[ $# -gt 0 ] || set -- "${stages[@]}"
for stage; do
	[[ " ${stages[*]} pages " == *" $stage "* ]] || { echo "no such stage: $stage; choose from ${stages[*]} pages" >&2 && exit 2; }
done

tools=$PWD/target/tools logs=target/gate/logs program=$PWD/target/gate/quorate
install='make --no-print-directory programs && tests/tools.sh'
rm -rf "$logs" && mkdir -p "$logs" || exit

# All stages share one build. Rust's test harness prints times only as an unstable option. The runner
# allows it for the test programs, and not for the compiler.
cargo_test() {
	cargo test --no-fail-fast --config .cargo/linted.toml --config 'target."cfg(unix)".runner="env RUSTC_BOOTSTRAP=1"' \
		"$@" -Zunstable-options --report-time
}

# Without cargo, which would wait while a stage in the background compiles.
process_tests() { RUSTC_BOOTSTRAP=1 "$(<"$logs/processes")" "$@" -Zunstable-options --report-time; }

# THREADS SUFFIX COMMAND...: runs the command's tests of this tier whose reason in #[ignore] has the suffix.
# If `modules` is set, their names must begin with that pattern.
ignored_tests() {
	local threads=$1 suffix=$2 names && shift 2
	names=$("$@" --list --format json |
		sed -En "s/.*\"name\": \"((${modules:-.})[^\"]*)\".*\"ignore_message\": \"$tier$suffix\".*/\1/p") || return
	[ -n "$names" ] || { echo "no test is marked \"$tier$suffix\"" >&2 && return 1; }
	# shellcheck disable=SC2086
	"$@" --test-threads "$threads" --ignored --exact $names
}

# THREADS SUFFIX [COMMAND...]
processes() {
	[ $# -gt 2 ] || set -- "$@" process_tests
	stage_program && PROGRAM_UNDER_TEST=$program ignored_tests "$@"
}

# The targets of `make lint`. Clippy has compiled nearly all of them in the stage `program`, and cargo repeats its warnings.
stage_lint() {
	local build=(cargo build --config .cargo/linted.toml --config 'build.warnings="deny"' --keep-going --workspace)
	cargo fmt --all --check && "${build[@]}" --all-targets && "${build[@]}" --test '*'
}

# Builds once in a run, and notes the path of the tests with processes. Cargo builds the program beside any test of
# its package. `cargo build` would give the dependencies other features, and compile them again.
stage_program() {
	[ ! -s "$logs/processes" ] || return 0
	local built
	built=$(cargo test --quiet --no-run --config .cargo/linted.toml --message-format json-render-diagnostics --lib --test '*') &&
		cp -f "${CARGO_TARGET_DIR:-target}/debug/quorate" "$program" &&
		sed -En 's#.*"executable":"([^"]*/processes-[0-9a-f]+)".*#\1#p' <<<"$built" >"$logs/processes"
}

# The lock waits for the installation that began with the run.
stage_tools() {
	flock "$logs" sh -c "$install" && python3 -B -m doctest tests/mutant_switches.py || return
	! $is_full || tests/tools.sh porcupine redis-6.2 redis-8.8 quorate-0.6.0 quorate-0.7.0
}

# The release from which a test of the stage `alone` upgrades.
stage_release() { tests/tools.sh quorate-0.7.0; }

stage_units() { cargo_test --; }

# The mutants of the simulation need all its seeds. In the full tier, the stage `units` runs those.
stage_models() {
	local status=0
	$is_full || ALL_SEEDS=1 cargo_test --test simulation -- || status=1
	ignored_tests 2 '' cargo_test --test model -- && return $status
}

stage_nodes() {
	! $is_full || set -- --include-ignored --skip new_seeds
	SIMULATED_SEED='' cargo_test --test whole_nodes -- --test-threads 2 "$@"
}

stage_waiting() { BESIDE_OTHER_TESTS=1 processes 7 ''; }
stage_busy() { BESIDE_OTHER_TESTS=1 processes 3 ', busy'; }
stage_alone() { processes 1 ', alone' cargo_test --lib --test processes --; }

# COMMAND...: runs it while no other stage installs or uses the packages of Python and Node.js.
with_libraries() { flock --close "$logs/libraries.lock" "$@"; }

# The stages `clients` and `redis` would do this themselves, while the other core is idle.
stage_libraries() {
	with_libraries clients/test.sh --prepare "$tools/clients" &&
		with_libraries tests/redis_programs/test.sh --prepare "$tools/clients"
}

stage_clients() { stage_program && with_libraries clients/test.sh "$program" "$tools/clients"; }

stage_redis() {
	$is_full || set -- --without-redis
	stage_program && with_libraries tests/redis_programs/test.sh "$program" "$tools/clients" --durations 3 "$@"
}

stage_packages() {
	stage_program || return
	if $is_full; then
		PYTHON=$tools/elk-python/bin/python packaging/test.sh "$program"
	else
		printf 'packaging/%s ... ignored, make test-full\n' debian/production.sh kubernetes/test.sh
		packaging/debian/test.sh "$program"
	fi
}

# Runs only when it is named: it repeats the Rust tests of other stages that read a page of the manual.
stage_pages() {
	local modules
	modules=$(cd tests && grep -rl --include='*.rs' '\.md"' . | sed -E 's#^\./##; s#(/mod)?\.rs$##; s#/#::#g' | paste -sd '|')
	cargo_test --test tidy --test bad_input --test basics -- && cargo_test --lib -- verdict::tests::alerts &&
		processes 1 '(, busy|, alone)?'
}

report() {
	printf '\nThe slowest tests:\n'
	sed -En 's/^test (\S+) .*<([0-9]+)\.[0-9]+s>$/\2 \1/p' "$logs"/*.log | sort -rn |
		awk 'NR <= 15 { printf "%5d s  %s\n", $1, $2 }'
	awk -v wall=$SECONDS 'BEGIN { print "\nstage      minutes  processor minutes" }
		{ printf "%-10s %7.1f %10.1f\n", $1, $2 / 60, ($3 + $4) / 60; cpu += $3 + $4 }
		END { printf "%-10s %7.1f %10.1f\n\n", "all", wall / 60, cpu / 60 }' "$logs/times"
	# The start of each failure's message, for readers who see only the end of the output.
	awk '/^---- .* stdout ----$/ { test = $0 } /panicked at / && test { print test; test = ""; left = 6 }
		left-- > 0 { print substr($0, 1, 600) }' "$logs"/*.log
	# Other programs than Rust's test harness say at their end what has failed.
	for stage in $(cat "$logs/failed" 2>/dev/null); do
		grep -q '^test .* \.\.\. FAILED' "$logs/$stage.log" ||
			{ echo "---- the end of the stage $stage ----" && tail -n 25 "$logs/$stage.log" | cut -c 1-300; }
	done
	# A test is ignored only if no stage has run it.
	awk '/^test .* \.\.\. ignored/ { ignored[$2] } /^test .* \.\.\. ok/ { passed[$2] }
		/^test .* \.\.\. FAILED/ { failed[$2]; print "failed: " $2 }
		END { for (name in passed) { p++; delete ignored[name] } for (name in failed) { f++; delete ignored[name] }
			for (name in ignored) i++; printf "Rust: %d passed, %d failed, %d skipped\n", p, f, i }' "$logs"/*.log
}

# Installations often wait for the network or the disk, so they run beside the compiler.
if [[ " ${*:2} " == *" tools "* ]]; then
	make --no-print-directory rust || exit
	flock "$logs" sh -c "$install" >"$logs/installation" 2>&1 &
fi

# STAGE: runs it, and notes its time and whether it has failed.
run() (
	TIMEFORMAT="$1 %0R %0U %0S"
	echo "=== $1"
	{ time "stage_$1" 2>&1 | tee "$logs/$1.log"; } 2>>"$logs/times" || { echo "$1" >>"$logs/failed" && false; }
)

# Starts the stages that wait for the background, one after the other.
start_postponed() {
	[ ${#postponed[@]} -gt 0 ] || return 0
	(
		trap - INT QUIT
		renice -n 19 -p $BASHPID >/dev/null
		for stage in "${postponed[@]}"; do run "$stage"; done
	) >>"$logs/background" &
	postponed=()
}

postponed=()
for stage; do
	if [ $# -gt 1 ] && [[ $background == *" $stage "* ]]; then
		postponed+=("$stage") && continue
	fi
	start_postponed
	[ "$stage" != alone ] || wait
	run "$stage" || case $stage in tools | program) break ;; esac
done
start_postponed
wait
[ ! -e "$logs/background" ] || cat "$logs/background"
report
[ ! -e "$logs/failed" ] || { echo "Failed stages: $(xargs <"$logs/failed"). Their output is in $logs." >&2 && exit 1; }
