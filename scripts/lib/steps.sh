# shellcheck shell=bash
# Timed steps. A failed step does not stop the later ones.

step_times=()
failed_steps=()

# step NAME COMMAND...
step() {
    local name=$1 start=$SECONDS result=ok
    shift
    echo "== $name"
    "$@" || { result=FAILED && failed_steps+=("$name"); }
    step_times+=("$(printf '%5d s  %-6s  %s' $((SECONDS - start)) $result "$name")")
    echo "== $name: $result, $((SECONDS - start)) s"
}

steps_passed() { [ ${#failed_steps[@]} -eq 0 ]; }

print_step_times() {
    echo "== time of each step"
    printf '%s\n' "${step_times[@]}"
    printf '%5d s          total\n' $SECONDS
}
