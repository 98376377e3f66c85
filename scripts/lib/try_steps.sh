# Functions that scripts/try-az and scripts/try-pkcs11 source. They write the files "out" and "err" in the
# current directory, and set "failed" to 1 if a step fails.
failed=0

try() { # COMMAND...: print the command with its exit code
    local code=0
    "$@" >out 2>err </dev/null || code=$?
    printf '%3d  %s\n' "$code" "${*//${PKCS11_PIN:-}/PIN}"
    if [ "$code" -ne 0 ]; then failed=1; tail -n 3 err >&2; fi
}

# Many programs exit with 0 after a failed verification, so their output must be checked too.
expect_output() { # REGEX: a line of the last command's output must match
    if ! grep -aqE -- "$1" out err; then
        failed=1
        printf '     FAILED: no line of the output matches %s\n' "$1"
    fi
}

quietly() { # COMMAND...: on failure, print its error output and exit
    "$@" >out 2>err || { cat err >&2; exit 1; }
}
