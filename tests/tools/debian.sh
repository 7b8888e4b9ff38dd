#!/usr/bin/env bash
# Access to package archives for the scripts of this folder, which source this file. Nothing here changes the host or
# needs root: apt gets private package lists.

# host_suite: the code name of this machine's release, such as bookworm or noble.
host_suite() {
    sed -n 's/^VERSION_CODENAME=//p' /etc/os-release
}

# debian_mirror: $SKIFF_DEBIAN_MIRROR, or the Debian mirror that apt uses here, or Debian's own.
debian_mirror() {
    local file mirror=${SKIFF_DEBIAN_MIRROR:-}

    # On Ubuntu, a source that ends in /debian is some vendor's repository.
    if [ -z "$mirror" ] && grep -qx 'ID=debian' /etc/os-release; then
        for file in /etc/apt/sources.list /etc/apt/sources.list.d/debian.sources; do
            if [ -z "$mirror" ] && [ -r "$file" ]; then
                mirror=$(sed -En '/^[[:space:]]*#/d; s,.*[[:space:]](https?://[^ ]+/debian)/?( .*|$),\1,p' "$file" | sed -n 1p)
            fi
        done
    fi
    echo "${mirror:-http://deb.debian.org/debian}"
}

# private_apt WORK [SUITE KEYRING]: downloads package lists into WORK, and sets `apt_options` to the options that select
# them. They are those of a Debian suite, or else those of this machine's own sources.
private_apt() {
    local work
    work=$(realpath -m "$1")
    mkdir -p "$work/lists/partial" "$work/cache/archives/partial"
    apt_options=(-o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work/cache" -o Debug::NoLocking=true
        -o "APT::Sandbox::User=$(id -un)" -o Acquire::Languages=none -o Acquire::Retries=3)

    if [ $# = 3 ]; then
        echo "deb [signed-by=$3] $(debian_mirror) $2 main" >"$work/sources.list"
        apt_options+=(-o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=/dev/null
            -o Dir::State::status=/dev/null)
    fi

    # The host's hooks would update its own caches. An unreachable repository matters only if a package is missing later.
    printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success >"$work/no-hooks.conf"
    apt-get -c "$work/no-hooks.conf" "${apt_options[@]}" update -qq || echo 'Some package lists are unavailable.' >&2
}

# debian_keyring WORK: the path of a keyring for Debian 12 and 13. Ubuntu's copy can be older than Debian 13, and then
# serves to verify the download of Debian 12's copy into WORK.
debian_keyring() {
    local work keyring=/usr/share/keyrings/debian-archive-keyring.gpg
    work=$(realpath -m "$1")

    if [ ! -e "$keyring" ]; then
        echo "$keyring is missing: install the package debian-archive-keyring" >&2
        return 1
    fi
    if compgen -G '/usr/share/keyrings/debian-archive-trixie-automatic.*' >/dev/null; then
        echo "$keyring"
        return
    fi

    private_apt "$work" bookworm "$keyring" >&2
    (cd "$work" && apt-get "${apt_options[@]}" download -qq debian-archive-keyring && dpkg -x ./*.deb .) >&2 || return 1
    echo "$work$keyring"
}

# debian_root SUITE FILE.tar [OPTION...]: writes a minimal Debian root file system with mmdebstrap. Needs root.
debian_root() (
    local root_suite=$1 archive=$2 work keyring line options=()
    shift 2
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    # apt verifies signatures as the user _apt.
    chmod 755 "$work"

    keyring=$(debian_keyring "$work")
    while read -r line; do options+=("--aptopt=$line"); done < <(apt-config dump | grep -E '^Acquire::(Check-|https?::Proxy)')
    mmdebstrap --quiet --mode=root --variant=minbase --skip=output/dev --keyring="$keyring" --dpkgopt=force-unsafe-io \
        "${options[@]}" "$@" "$root_suite" "$archive" "$(debian_mirror)"
)
