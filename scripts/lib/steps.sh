# Runs steps, bounded in time, and counts how they went. Sourced by scripts/test.

passed=0
failed=0
failures=()
panics=()
skips=()
background=

steps_begin() {
    steps_dir=$(mktemp -d "${TMPDIR:-/tmp}/quorate-test.XXXXXX")
    trap '[ -z "$background" ] || kill "$background"; rm -rf "$steps_dir"' EXIT
    # Tests append `name: reason` here (src/rt/skip.rs).
    export QUORATE_SKIPS=$steps_dir/skips
}

# run NAME SECONDS COMMAND..: runs it, shown and kept in $output; its status is returned.
run() {
    local name=$1 seconds=$2
    shift 2
    output=$steps_dir/$((passed + failed)).log
    echo "=== $name"
    local begun=$SECONDS
    timeout --kill-after=10 "$seconds" "$@" 2>&1 </dev/null | tee "$output"
    local status=${PIPESTATUS[0]}
    [ "$status" = 124 ] && echo "$name: not done after $seconds seconds"
    echo "--- $name: $((SECONDS - begun)) s, status $status"
    return "$status"
}

# step NAME SECONDS COMMAND..: counts as one.
step() {
    if run "$@"; then
        passed=$((passed + 1))
    else
        failed=$((failed + 1))
        failures+=("$1")
    fi
}

# skip NAME REASON: a step that cannot run here.
skip() {
    skips+=("$1: $2")
}

# Filters cargo's output: the start of each failed test's first panic. A CI log may keep only its end.
panics_of_failed_tests() {
    awk '/^---- .* stdout ----$/ { is_new = 1 }
        is_new && / panicked at / { is_new = 0; left = 4 }
        /^(stack backtrace:|note: run with|$)/ { left = 0 }
        left-- > 0 { print substr($0, 1, 300) }' | head -40
}

# tests NAME SECONDS COMMAND..: counts what cargo's `test result:` lines say, less the skipped tests.
tests() {
    : >"$QUORATE_SKIPS"
    run "$@"
    local status=$?
    local good bad
    good=$(awk '/^test result:/ { sum += $4 } END { print sum + 0 }' "$output")
    bad=$(awk '/^test result:/ { sum += $6 } END { print sum + 0 }' "$output")
    local name reason
    passed=$((passed + good))
    while read -r name reason; do
        # A test that skipped one part and failed in another counts as failed.
        grep -qxF "test ${name%:} ... FAILED" "$output" && continue
        skip "$1" "$name $reason"
        [ "$good" = 0 ] || passed=$((passed - 1))
    done < <(sort -u -k1,1 "$QUORATE_SKIPS")
    if [ "$status" != 0 ] && [ "$bad" = 0 ]; then
        # It did not build, died, or ran out of time.
        bad=1
    elif [ "$status" = 0 ] && [ "$((good + bad))" = 0 ]; then
        echo "$1: no test ran"
        bad=1
    fi
    failed=$((failed + bad))
    if [ "$bad" != 0 ]; then
        failures+=("$1: $(awk '/^test .* FAILED$/ { print $2 }' "$output" | sort -u | head -20 | tr '\n' ' ')")
        mapfile -t -O "${#panics[@]}" panics < <(panics_of_failed_tests <"$output")
    fi
}

# tests_begin SECONDS COMMAND..: starts tests on the CPU time that the next steps leave idle.
tests_begin() {
    nice -n 19 timeout --kill-after=10 "$@" >"$steps_dir/background" 2>&1 </dev/null &
    background=$!
}

# tests_end NAME: waits for those tests, and shows and counts them as `tests` does.
tests_end() {
    wait "$background"
    local status=$?
    background=
    tests "$1" 60 sh -c "cat \"\$0\"; exit $status" "$steps_dir/background"
}

steps_end() {
    local failure skipped
    for skipped in "${skips[@]+"${skips[@]}"}"; do
        echo "skipped: $skipped"
    done
    if [ "${#skips[@]}" != 0 ] && [ "${CI:-false}" != false ]; then
        failed=$((failed + 1))
        failures+=("CI allows no skips")
    fi
    [ "${#panics[@]}" = 0 ] || printf '%s\n' "${panics[@]}"
    for failure in "${failures[@]+"${failures[@]}"}"; do
        echo "failed: $failure"
    done
    echo "$passed passed, $failed failed, ${#skips[@]} skipped"
    [ "$failed" = 0 ]
}
