# Functions of the scripts that compare Corten with dockerd.

section() { echo "== $1"; }

# Runs a command that is expected to fail, and prints its first error line without IDs.
try() {
    "$@" 2>&1 >/dev/null | head -1 | sed -E 's/[0-9a-f]{12,64}/ID/g; s/cannot kill container: [^:]*: //'
    echo "exit ${PIPESTATUS[0]}"
}

# Repeats a command until it prints the first argument.
until_output() {
    local expected=$1 output
    shift
    for _ in $(seq 300); do
        output=$("$@" 2>&1)
        [ "$output" = "$expected" ] && return
        sleep 0.1
    done
    echo "timed out: $* printed $output"
}
