# Sourced by scripts that install a file of requirements/. PIP is the name of an array that holds pip's command.

# Installs exactly the pinned packages. Without --no-deps, Debian 12's pip ignores a pin when another package
# requires it with an extra, such as PyJWT[crypto]. It selects the newest release, which has no hash in the file.
install_locked() { # PIP REQUIREMENTS [OPTION...]
    local -n locked_pip="$1"
    "${locked_pip[@]}" --disable-pip-version-check install --quiet --no-deps --require-hashes "${@:3}" \
        --requirement "$2" >&2
}

# Fails if an installed package lacks a dependency, which --no-deps does not notice.
check_complete() { # PIP
    local -n checked_pip="$1"
    local problems
    if problems="$("${checked_pip[@]}" --disable-pip-version-check check)"; then return; fi
    printf '%s\n' "$problems" "the pinned requirements are incomplete" >&2
    return 1
}
