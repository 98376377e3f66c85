# Sourced by scripts that need a program from another Debian release. Nothing is installed, so root is not needed.
unpack_debian() ( # SUITE DIRECTORY PACKAGE...
    keys=/usr/share/keyrings/debian-archive-keyring.gpg
    work="$(mktemp -d)"
    trap 'rm -rf "$work"' EXIT
    chmod 0755 "$work"
    # Use separate package lists, so that the system's lists are not modified.
    mkdir -p "$work"/{state/lists/partial,cache/archives/partial} "$2"
    # Use the mirror that this machine is configured with.
    mirror="$(apt-get indextargets --no-release-info --format '$(REPO_URI)' 'Created-By: Packages' | awk '!/security/ && !found++')"
    echo "deb [signed-by=$keys] ${mirror:?apt has no package source} $1 main" >"$work/sources.list"
    options=(-qq -o APT::Sandbox::User=root -o "Dir::State=$work/state" -o Dir::State::status=/dev/null -o "Dir::Cache=$work/cache"
        -o "Dir::Etc::sourcelist=$work/sources.list" -o Dir::Etc::sourceparts=-)
    apt-get "${options[@]}" update >&2
    (cd "$work" && apt-get "${options[@]}" download "${@:3}" >&2)
    for package in "$work"/*.deb; do dpkg -x "$package" "$2"; done
)
