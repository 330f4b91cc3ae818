#!/bin/sh
# Verifies and installs a release of Corten, then starts or joins a cluster. See docs/getting-started/install.md.
#
# The braces make the shell read the whole script first, so that a download that is cut off runs nothing.
{
set -eu

KEYS=/etc/corten/release-key.pem
PACKAGED=/usr/bin/corten
LOCAL=/usr/local/bin/corten
# The start of every P-256 public key in PEM.
P256=MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE
LOCK_TIMEOUT=300
# Space for the files of a package other than the program, in bytes.
MARGIN=16000000

usage() {
    cat <<EOF
usage: install.sh RELEASE [OPTIONS] [-- OPTIONS OF CORTEN]

Verifies and installs the release at a URL or in a directory, and starts a cluster.

  --key FILE         The publisher's public key, which is added to $KEYS [default: that file]
  --join URL         Join the cluster of this API server instead of starting one
  --server           Join as a server
  --token TOKEN      The token from 'corten token create'
  --token-file FILE  The file that holds it; - is standard input
  --install-only     Start nothing
  --doctor           Install nothing: run 'corten doctor' from a temporary directory
  --format FORMAT    deb, rpm or tar [default: that of the installed program, else that of the distribution]
  --replace          Replace another build of Corten, without the checks of 'corten upgrade'
  --program FILE     In place of RELEASE: install this binary, which nothing verifies
EOF
}

fail() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

has() {
    command -v "$1" >/dev/null
}

main() {
    release='' key='' join='' server='' token='' token_file='' action=start format='' replace='' program=''
    while [ $# -gt 0 ]; do
        word=$1
        shift
        case $word in
            --) break ;;
            -h | --help) usage && return ;;
            --key=* | --join=* | --token=* | --token-file=* | --format=* | --program=*) set_option "${word%%=*}" "${word#*=}" ;;
            --key | --join | --token | --token-file | --format | --program) set_option "$word" "${1:-}" && shift ;;
            --server) server=1 ;;
            --replace) replace=1 ;;
            --install-only | --doctor)
                [ "$action" = start ] || fail "use only one of --install-only and --doctor"
                action=${word#--}
                ;;
            -*) fail "unknown option ${word%%=*}: see --help, and put the options of corten after --" ;;
            *)
                [ -z "$release" ] || fail "there is more than one release: put the arguments of corten after --"
                release=${word%/}
                ;;
        esac
    done
    check_options $#

    # 'su' keeps a PATH without the programs that dpkg needs.
    PATH=$PATH:/usr/sbin:/sbin
    umask 022
    [ "$(uname -s)" = Linux ] || fail "nodes run on Linux, not $(uname -s): use the release's corten-client file"
    [ "$(id -u)" = 0 ] || fail "run this script as root"
    has openssl || fail "openssl is needed to verify the release: install it"
    create_work_directory
    read_token
    exec </dev/null

    if [ -n "$program" ]; then
        describe_program
    else
        verify_manifest
        check_machine
    fi
    if [ "$action" = doctor ]; then
        unpack "$work/corten"
        "$work/corten" doctor "$@"
        return
    fi
    install_program
    save_keys
    [ "$action" = install-only ] || start "$@"
}

set_option() {
    case $2 in '' | --*) fail "$1 needs a value" ;; esac
    case $1 in
        --key) key=$2 ;;
        --join) join=$2 ;;
        --token) token=$2 ;;
        --token-file) token_file=$2 ;;
        --format) format=$2 ;;
        --program) program=$2 ;;
    esac
}

# $1 is the number of arguments for corten.
check_options() {
    [ -n "$release$program" ] || fail "name the URL or the directory of a release: see --help"
    [ -z "$program" ] || [ -z "$release$format" ] || fail "--program takes the place of the release and of --format"
    case $format in '' | deb | rpm | tar) ;; *) fail "--format is deb, rpm or tar, not $format" ;; esac
    [ -n "$join" ] || [ -z "$server$token$token_file" ] || fail "--server, --token and --token-file need --join URL"
    [ -z "$token" ] || [ -z "$token_file" ] || fail "use only one of --token and --token-file"
    [ "$action" = start ] || [ -z "$join" ] || fail "--$action joins no cluster: leave out --join"
    [ "$action" != install-only ] || [ "$1" = 0 ] || fail "--install-only does not run corten: leave out its options"
    [ "$action" != doctor ] || [ -z "$format$replace" ] || fail "--doctor installs nothing: leave out --format and --replace"
}

# /tmp is often small. Hardened machines mount both it and /var/tmp with noexec, which matters only to --doctor.
create_work_directory() {
    work=''
    trap 'rm -rf "$work" "$LOCAL.$$"' EXIT
    trap 'exit 130' HUP INT TERM
    for parent in "${TMPDIR:-/var/tmp}" /var/lib; do
        work=$(mktemp -d "$parent/corten-install.XXXXXX") || fail "cannot write to $parent: set TMPDIR"
        : >"$work/probe"
        chmod 700 "$work/probe"
        if [ "$action" != doctor ] || [ -x "$work/probe" ]; then return; fi
        rm -r "$work"
    done
    fail "programs cannot run in ${TMPDIR:-/var/tmp}: set TMPDIR to a directory that is not mounted with noexec"
}

# corten gets the token in a file, because every user can read a process's arguments.
read_token() {
    if [ -n "$token" ]; then
        printf '%s\n' "$token" >"$work/token"
    elif [ -n "$token_file" ]; then
        cat -- "$token_file" >"$work/token" || fail "cannot read --token-file $token_file"
        grep -q '[[:alnum:]]' "$work/token" ||
            fail "--token-file $token_file is empty; standard input cannot hold both this script and the token"
    fi
}

# Copies a file of the release to the work directory, where no other user can change it after its verification.
fetch() {
    case $release in
        http://* | https://*)
            # The shell opens the file, because a curl from a snap cannot.
            if has curl; then
                curl --fail --silent --show-error --location --globoff --connect-timeout 20 --speed-time 60 "$release/$1"
            elif has wget; then
                wget -q -T 60 -t 1 -O - "$release/$1"
            else
                fail "curl or wget is needed to download the release: install one, or copy the release to a directory"
            fi
            ;;
        *://*) fail "$release is neither an HTTP URL nor a directory" ;;
        *) cat -- "$release/$1" ;;
    esac >"$work/$1"
}

digest() {
    openssl dgst -sha256 -r <"$1" | cut -d ' ' -f 1
}

# Writes each public key of a file to $work/key.N, in the form that openssl prints.
read_keys() {
    [ -r "$1" ] || fail "cannot read the key $1"
    tr -d '\r' <"$1" | work=$work awk '
        /-----BEGIN PUBLIC KEY-----/ { file = ENVIRON["work"] "/block." ++count; $0 = "-----BEGIN PUBLIC KEY-----" }
        file { print >file }
        /-----END/ { file = "" }' || fail "cannot write to $work: free some space, or set TMPDIR"
    [ -e "$work/block.1" ] || fail "$1 has no block that starts with -----BEGIN PUBLIC KEY-----"
    for block in "$work"/block.*; do
        openssl pkey -pubin -in "$block" >"$work/key.${block##*.}" 2>/dev/null || fail "$1 has an invalid key"
        grep -q "^$P256" "$work/key.${block##*.}" || fail "$1 has a key that is not an ECDSA P-256 key"
    done
}

is_signed() {
    for file in "$work"/key.*; do
        openssl dgst -sha256 -verify "$file" -signature "$work/SHA256SUMS.sig" "$work/SHA256SUMS" >/dev/null 2>&1 && return
    done
    return 1
}

# Writes the values of release.json to $work/manifest, in lines such as "servers.x86_64.glibc 2.28".
verify_manifest() {
    [ -n "$key" ] || [ -e $KEYS ] || fail "this machine trusts no publisher: name the public key with --key FILE"
    read_keys "${key:-$KEYS}"
    fetch SHA256SUMS || fail "cannot get $release/SHA256SUMS: is that a release?"
    fetch SHA256SUMS.sig || fail "cannot get $release/SHA256SUMS.sig: an unsigned release cannot be verified"
    is_signed || fail "the signature of $release/SHA256SUMS matches no key in ${key:-$KEYS}"
    fetch release.json || fail "cannot get $release/release.json"
    grep -qxF "$(digest "$work/release.json")  release.json" "$work/SHA256SUMS" ||
        fail "release.json does not match its signed checksum; download the release again"
    awk '{ text = text $0 }
        END {
            while (match(text, /"[^"]*"|[0-9]+|[{}:]/)) {
                token = substr(text, RSTART, RLENGTH)
                text = substr(text, RSTART + RLENGTH)
                if (token == "{") { depth++; prefix[depth] = depth > 1 ? path "." : "" }
                else if (token == "}") depth--
                else if (token == ":") path = prefix[depth] previous
                else { gsub(/"/, "", token); if (previous == ":") print path, token }
                previous = token
            }
        }' "$work/release.json" >"$work/manifest"
    [ "$(value format)" = 1 ] || fail "release.json has format $(value format): use the install.sh of that release"
    label="Corten $(value version) ($(value commit))"
}

# Stands in for the manifest of a release.
describe_program() {
    [ -z "$key" ] || read_keys "$key"
    [ -f "$program" ] || fail "--program $program is not a file"
    architecture=$(uname -m)
    sum=$(digest "$program")
    label="Corten (binary $(echo "$sum" | cut -c 1-12))"
    printf 'servers.%s.binary.%s %s\n' "$architecture" sha256 "$sum" \
        "$architecture" size "$(wc -c <"$program")" >"$work/manifest"
    [ -e $PACKAGED ] || format=tar
}

value() {
    awk -v path="$1" '$1 == path { print $2 }' "$work/manifest"
}

server_value() {
    value "servers.$architecture.$1"
}

check_machine() {
    architecture=$(uname -m)
    floor=$(server_value glibc)
    if [ -z "$floor" ]; then
        present=$(sed -n 's/^servers\.\(.*\)\.glibc .*/\1/p' "$work/manifest" | paste -s -d ' ' -)
        fail "the release has no program for $architecture, only for: $present"
    fi
    glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null) || fail "Corten needs glibc $floor or later, and this system has no glibc"
    # Raspberry Pi OS runs 32-bit programs on a 64-bit kernel.
    [ "$(getconf LONG_BIT)" = 64 ] || fail "Corten needs a 64-bit system, and only the kernel of this one is"
    printf '%s\n' "$floor" "${glibc#glibc }" | sort -c -t . -k 1,1n -k 2,2n 2>/dev/null ||
        fail "the release needs glibc $floor or later, and this system has $glibc"
}

# Fails unless the directory $1 has $2 free bytes.
require_space() {
    available=$(df -Pk "$1" | awk 'NR == 2 { print $(NF - 2) }')
    [ "$available" -ge $(($2 / 1024)) ] ||
        fail "$1 has $((available / 1024)) MiB free, and $(($2 / 1048576 + 1)) MiB are needed${3:-}"
}

# Downloads and verifies the archive, the deb or the rpm, and sets $artifact to its path.
fetch_artifact() {
    name=$(server_value "$1.name")
    size=$(server_value "$1.size")
    [ -n "$name" ] || fail "the release has no $1 for $architecture: use --format tar"
    artifact=$work/$name
    require_space "$work" "$size" ": free some space, or set TMPDIR"
    fetch "$name" || fail "cannot get $release/$name"
    found=$(wc -c <"$artifact")
    [ "$found" -ge "$size" ] || fail "$name is truncated: it has $found of $size bytes; download the release again"
    [ "$(digest "$artifact")" = "$(server_value "$1.sha256")" ] ||
        fail "$name does not match its signed checksum; download the release again"
}

is_this_build() {
    [ "$(digest "$1")" = "$(server_value binary.sha256)" ]
}

# Writes the program to $1.
unpack() {
    [ -n "$program" ] || fetch_artifact archive
    mkdir -p "${1%/*}" || fail "cannot create ${1%/*}"
    [ -w "${1%/*}" ] || fail "${1%/*} is read-only"
    require_space "${1%/*}" "$(server_value binary.size)"
    if [ -n "$program" ]; then
        cat -- "$program" >"$1" || fail "cannot copy $program to ${1%/*}"
    else
        tar -xzOf "$artifact" "${name%.tar.gz}/corten" >"$1" || fail "cannot unpack $name to ${1%/*}"
        is_this_build "$1" || fail "the program in $name does not match its signed checksum"
    fi
    chmod 755 "$1"
}

is_installed() {
    case $1 in
        deb) [ "$(dpkg-query -W -f '${db:Status-Status}' "$2" 2>/dev/null)" = installed ] ;;
        rpm) rpm -q "$2" >/dev/null 2>&1 ;;
    esac
}

# Debian can have rpm, and Fedora dpkg: the distribution's package manager is the one that installed glibc.
default_format() {
    if [ -e $LOCAL ] || [ ! -w /usr/bin ]; then
        echo tar
    elif is_installed deb "libc6:$(dpkg --print-architecture 2>/dev/null)"; then
        echo deb
    elif is_installed rpm glibc; then
        echo rpm
    else
        echo tar
    fi
}

install_program() {
    format=${format:-$(default_format)}
    if [ "$format" = tar ]; then corten=$LOCAL other=$PACKAGED; else corten=$PACKAGED other=$LOCAL; fi
    [ ! -e $other ] || fail "$other is installed, and $corten would be a second copy: remove one, or use another --format"
    if [ -e $corten ]; then
        if ! is_this_build $corten; then
            [ -n "$replace" ] || fail "$corten is not $label: use 'corten upgrade' for a cluster, or add --replace"
        elif [ "$format" = tar ] || is_installed "$format" corten; then
            echo "$label is already installed."
            return
        fi
    fi
    case $format in
        deb) install_package dpkg --install ;;
        rpm) install_package rpm --upgrade --replacepkgs --replacefiles --oldpackage ;;
        tar)
            # Renamed, so that a running program or a power cut never sees a partial file.
            unpack "$LOCAL.$$"
            sync "$LOCAL.$$"
            mv -f "$LOCAL.$$" $LOCAL
            ;;
    esac
    echo "Installed $label as $corten."
}

install_package() {
    has "$1" || fail "--format $format needs $1, which this system does not have"
    fetch_artifact "$format"
    require_space /usr/bin $(($(server_value binary.size) + MARGIN))
    waited=0
    # A new cloud machine often installs updates during its first minutes.
    until printed=$(LC_ALL=C CORTEN_NO_RESTART=1 "$@" "$artifact" 2>&1); do
        case $printed in
            *"locked by another process"* | *"transaction lock"*"temporarily unavailable"*) ;;
            *) fail "$1 cannot install $name: $printed" ;;
        esac
        [ $waited -lt $LOCK_TIMEOUT ] || fail "$1 is still in use after $LOCK_TIMEOUT seconds: $printed"
        [ $waited -gt 0 ] || echo "Waiting for another process that uses $1."
        sleep 1
        waited=$((waited + 1))
    done
}

# Adds the keys of --key to those that this machine trusts.
save_keys() {
    [ -n "$key" ] || return 0
    for file in "$work"/key.*; do
        if [ -e $KEYS ] && grep -qF -e "$(sed -n 3p "$file")" $KEYS; then continue; fi
        {
            mkdir -p "${KEYS%/*}" &&
                { [ ! -e $KEYS ] || awk 1 $KEYS; } >$KEYS.new &&
                cat "$file" >>$KEYS.new &&
                sync $KEYS.new &&
                mv -f $KEYS.new $KEYS
        } || { rm -f $KEYS.new && fail "cannot save the key in $KEYS"; }
    done
}

start() {
    has_service=''
    if [ -d /run/systemd/system ]; then has_service=1; fi
    case " $* " in *" --no-start "*) has_service=1 ;; esac
    if [ -n "$join" ]; then
        [ -z "$token$token_file" ] || token_file=$work/token
        run_node join "$join" ${server:+--server} ${token_file:+--token-file "$token_file"} --detach "$@"
    elif [ -z "$has_service" ]; then
        run_node up --detach "$@"
    fi
    if [ -z "$has_service" ]; then
        echo "note: without systemd, the node does not start at boot: run 'corten up' under your supervisor" >&2
        return
    fi
    # Only 'corten join' has --force.
    for word; do
        shift
        [ "$word" = --force ] && [ -n "$join" ] || set -- "$@" "$word"
    done
    $corten install "$@"
}

# Runs a command of corten that starts the node, and so refuses one that is running. Its containers keep running.
run_node() {
    resume=''
    if [ -d /run/systemd/system ] && systemctl is-active --quiet corten.service; then
        systemctl stop corten.service
        resume='systemctl start corten.service'
    elif pid=$($corten status -o json 2>/dev/null | sed -n 's/^  "pid": \([0-9]*\).*/\1/p') && [ -n "$pid" ]; then
        kill "$pid"
        waited=0
        while [ -e "/proc/$pid/exe" ] && [ $((waited += 1)) -le 30 ]; do sleep 1; done
        resume="$corten up --detach"
    fi
    $corten "$@" && return
    status=$?
    if [ -n "$resume" ] && $resume >/dev/null; then echo "note: the node runs as it did before" >&2; fi
    exit $status
}

main "$@"
}
