# Runs steps, bounded in time, and counts how they went. Sourced by scripts/test.
#
# Steps may run concurrently, in subshells, so each appends its results to files in $steps_dir.
#
# If $steps_record names a file, a run leaves its failures there: on each line a step, a tab, and its failed tests if
# they are known. With $steps_only_failed, only those and the prerequisites run.
#
# If $steps_deadline is set, every step times out that many seconds after the start, at the latest.

# The process id of the last job in each lane.
declare -A lanes=()

steps_begin() {
    steps_dir=$(mktemp -d "${TMPDIR:-/tmp}/quorate-test.XXXXXX")
    touch "$steps_dir"/{counts,failed,failures,panics,skips,times}
    trap steps_stop EXIT
}

# Ends the jobs and their commands, which `timeout` shields from the terminal's signals.
steps_stop() {
    kill $(jobs -p) $(cat "$steps_dir"/*.pid 2>/dev/null) 2>/dev/null
    rm -rf "$steps_dir"
}

# count PASSED FAILED WHAT: WHAT names the failures, if there are any.
count() {
    echo "$1 $2" >>"$steps_dir/counts"
    [ "$2" = 0 ] || echo "$3" >>"$steps_dir/failures"
}

# run NAME SECONDS COMMAND..: runs it and returns its status. Its output is kept in $output, and shown at its end.
run() {
    local name=$1 seconds=$2 begun=$SECONDS TIMEFORMAT='%0R %0U %0S' status wall user system
    shift 2
    if [ -n "${steps_deadline:-}" ] && ((SECONDS + seconds > steps_deadline)); then
        seconds=$((steps_deadline > SECONDS ? steps_deadline - SECONDS : 1))
    fi
    output=$(mktemp "$steps_dir/XXXXXX.log")
    : >"$output.skips"
    flock "$steps_dir" echo "=== $name: started, output in $output"
    # In a subshell, or `time` would add the CPU time of any job that ends meanwhile. Without the braces,
    # `exec` would replace the shell that is to report the times.
    (time { (
        echo "$BASHPID" >"$output.pid"
        # Tests append `name: reason` to that file (src/rt/skip.rs).
        QUORATE_SKIPS=$output.skips exec timeout --kill-after=10 "$seconds" "$@" >"$output" 2>&1 </dev/null
    ); }) 2>"$output.time"
    status=$?
    rm "$output.pid"
    read -r wall user system < <(tail -n 1 "$output.time")
    printf '%7d %7d %7d  %s\n' "$begun" "$wall" "$((user + system))" "$name" >>"$steps_dir/times"
    [ "$status" != 124 ] || echo "$name: timed out after $seconds s" | tee -a "$output" >>"$steps_dir/panics"
    echo "--- $name: $wall s, status $status" >>"$output"
    flock "$steps_dir" cat "$output"
    # The summaries of cargo, which repeats the warnings of an earlier build, and of the compiler.
    if grep -qE '^warning: (`.+` .*generated [0-9]+ warnings?|[0-9]+ warnings? emitted)' "$output"; then
        count 0 1 "$name: compiler or clippy warnings"
        printf '%s\t\n' "$name" >>"$steps_dir/failed"
    fi
    return "$status"
}

# failed_before NAME: prints the failed tests of a step in the last run. Fails if the step is not to run.
failed_before() {
    [ "${steps_only_failed:-no}" = yes ] || return 0
    awk -F '\t' -v name="$1" '$1 == name { print $2; found = 1 } $1 == "*" { found = 1 } END { exit !found }' \
        "${steps_record:?}"
}

# step NAME SECONDS COMMAND..: counts as one, and returns whether it passed.
step() {
    failed_before "$1" >/dev/null || return 0
    if run "$@"; then
        count 1 0
    else
        count 0 1 "$1"
        printf '%s\t\n' "$1" >>"$steps_dir/failed"
        return 1
    fi
}

# prerequisite NAME SECONDS COMMAND..: a step that others need. If it fails they have not run, so all are repeated.
prerequisite() {
    steps_only_failed=no step "$@" && return
    printf '*\t\n' >>"$steps_dir/failed"
    return 1
}

# skip NAME REASON: a step that cannot run here.
skip() {
    echo "$1: $2" >>"$steps_dir/skips"
}

# Filters cargo's output: the start of each failed test's first panic. A CI log may keep only its end.
panics_of_failed_tests() {
    awk '/^---- .* stdout ----$/ { is_new = 1 }
        is_new && / panicked at / { is_new = 0; left = 4 }
        /^(stack backtrace:|note: run with|$)/ { left = 0 }
        left-- > 0 { print substr($0, 1, 300) }' | head -40
}

# Filters a test binary's output: the slow tests that have not ended.
unfinished_tests() {
    awk '/^test .* has been running for over / { running[$2] }
        /^test .* \.\.\. / { delete running[$2] }
        END { for (name in running) print "unfinished: " name }'
}

# tests NAME SECONDS COMMAND..: counts what cargo's `test result:` lines say, less the skipped tests.
tests() {
    local names=()
    failed_before "$1" >/dev/null || return 0
    # Only a test binary takes names.
    [[ $* != */build/*/out/* ]] || read -ra names < <(failed_before "$1")
    run "$@" ${names[0]:+--exact} "${names[@]}"
    local status=$?
    local good bad
    good=$(awk '/^test result:/ { sum += $4 } END { print sum + 0 }' "$output")
    bad=$(awk '/^test result:/ { sum += $6 } END { print sum + 0 }' "$output")
    local name reason passed=$good
    while read -r name reason; do
        # A test that skipped one part and failed in another counts as failed.
        grep -qxF "test ${name%:} ... FAILED" "$output" && continue
        skip "$1" "$name $reason"
        [ "$good" = 0 ] || passed=$((passed - 1))
    done < <(sort -u -k1,1 "$output.skips")
    if [ "$status" != 0 ] && [ "$bad" = 0 ]; then
        # It did not build, died, or ran out of time.
        bad=1
    elif [ "$status" = 0 ] && [ "$((good + bad))" = 0 ]; then
        echo "$1: no test ran"
        bad=1
    fi
    mapfile -t names < <(awk '/^test .* FAILED$/ && $2 != "result:" { print $2 }' "$output" | sort -u)
    count "$passed" "$bad" "$1: $(printf '%s ' "${names[@]:0:20}")"
    [ "$bad" != 0 ] || return 0
    panics_of_failed_tests <"$output" >>"$steps_dir/panics"
    unfinished_tests <"$output" >>"$steps_dir/panics"
    # Without a summary, some tests have not run.
    grep -q '^test result:' "$output" || names=()
    printf '%s\t%s\n' "$1" "${names[*]}" >>"$steps_dir/failed"
}

# enqueue LANE COMMAND..: runs a step, or a function of steps, in the background after the lane's earlier jobs.
enqueue() {
    local lane=$1 unfinished
    shift
    # A job that dies, or is not found, leaves this file behind, and fails the gate.
    unfinished=$(mktemp "$steps_dir/XXXXXX.job")
    echo "$*" >"$unfinished"
    {
        [ -z "${lanes[$lane]:-}" ] || tail --pid="${lanes[$lane]}" --sleep-interval=0.2 -f /dev/null
        "$@"
        [ "$?" = 127 ] || rm "$unfinished"
    } &
    lanes[$lane]=$!
}

# Prints each finished step's start, duration and CPU time.
steps_times() {
    echo 'start s  wall s   CPU s  step'
    sort -n "$steps_dir/times"
    awk -v wall="$SECONDS" '{ cpu += $3 } END { printf "%15d %7d  total\n", wall, cpu }' "$steps_dir/times"
}

# Waits for all lanes, prints the summary, and returns whether the gate passed.
steps_end() {
    local job passed failed
    wait
    for job in "$steps_dir"/*.job; do
        [ ! -e "$job" ] || count 0 1 "$(cat "$job") did not finish"
    done
    if [ -s "$steps_dir/skips" ] && [ "${CI:-false}" != false ]; then
        count 0 1 'CI allows no skips'
    fi
    [ -z "${steps_record:-}" ] || cp "$steps_dir/failed" "$steps_record"
    sed 's/^/skipped: /' "$steps_dir/skips"
    cat "$steps_dir/panics"
    sed 's/^/failed: /' "$steps_dir/failures"
    read -r passed failed < <(awk '{ good += $1; bad += $2 } END { print good + 0, bad + 0 }' "$steps_dir/counts")
    echo "$passed passed, $failed failed, $(wc -l <"$steps_dir/skips") skipped"
    [ "$failed" = 0 ]
}
