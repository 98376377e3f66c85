# shellcheck shell=bash
# Sourced by scripts/test and .ci/run, in the repository's root.

test_tier() { # PYTEST_ARGUMENT...: prints the tier option among the arguments, "paths", or --basic
    local tier=--basic previous="" argument
    for argument in "$@"; do
        case "$argument" in --basic | --rest | --quick | --full | --soak) echo "$argument"; return ;; esac
        case "$previous" in
            -k | -m | --ignore | --deselect) ;; # the value of an option
            *) case "$(realpath --canonicalize-missing -- "${argument%%::*}" 2>/dev/null)/" in
                "$(pwd -P)"/ | "$(pwd -P)"/tests/*) tier=paths ;;
            esac ;;
        esac
        previous="$argument"
    done
    echo "$tier"
}
