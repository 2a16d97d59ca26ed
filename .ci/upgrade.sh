# The setup that `.ci/rolling-upgrade` and `.ci/skipped-upgrade` share. Source this file from the root of the repository,
# after `.ci/releases.sh` and with `revision` set. It changes to a temporary directory, which is kept after a failure.
#
# The servers use up to five consecutive ports starting at QUORATE_PORT (default: 7101). QUORATE_CLI names a
# `quorate` binary of the working tree. Without it, this file builds one, with a separate build of the library for TLS.
skip_without_history "$revision"
root=$PWD
checkout=$(release_source "$revision")
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
old=$checkout/target/debug/examples
new=$target/debug/examples
quorate=$(realpath -m "${QUORATE_CLI:-$target/debug/quorate}")
directory=$(mktemp -d)

end() {
    local status=$?
    kill $(jobs -p) 2>/dev/null || true
    wait
    if [ $status = 0 ]; then rm -rf "$directory"; else echo "FAILED: data and logs are in $directory"; fi
}
trap end EXIT

# Builds the `kv_server` and `kv_client` of revision $1, which is `old` or `new`, and compiles the programs in `.ci` that
# the other arguments name against its library.
build() (
    local source=$checkout output=${!1} compiler=(rustc) artifacts name libraries=()
    if [ "$1" = new ]; then source=$root compiler=(clippy-driver -D warnings); fi
    cd "$source"
    artifacts=$(CARGO_TARGET_DIR=${output%/debug/examples} \
        cargo build --quiet --locked --example kv_server --example kv_client --message-format json-render-diagnostics)
    for name in quorate quorate_examples serde; do
        libraries+=(--extern "$name=$(grep -oEm1 "[^\"]*/lib$name(-[0-9a-f]+)?\.rlib" <<<"$artifacts")")
    done
    for name in "${output%/examples}"/build/*/*/out; do
        libraries+=(-L "dependency=$name")
    done
    for name in "${@:2}"; do
        "${compiler[@]}" --edition 2024 "${libraries[@]}" --out-dir "$output" "$root/.ci/$name.rs"
    done
)

fail() {
    echo "error: $*"
    exit 1
}

# Waits until the cluster is healthy, and has the server at index $1 of `addresses`.
await_health() {
    local deadline=$((SECONDS + 60))
    until "$quorate" status >status 2>&1 && grep -qF "${addresses[$1]}" status; do
        [ $SECONDS -lt $deadline ] || fail "the cluster is not healthy: $(cat status)"
        sleep 0.2
    done
}

echo "building $revision and the working tree"
if [ -z "${QUORATE_CLI:-}" ]; then
    cargo build --quiet --locked --package quorate-cli
fi

cd "$directory"
port=${QUORATE_PORT:-7101}
addresses=($(seq --format '127.0.0.1:%g' "$port" $((port + 4))))
cluster=$(IFS=, && echo "${addresses[*]:0:3}")
(umask 077 && head -c 32 /dev/urandom | base64 >secret)
export QUORATE_SERVER=$cluster QUORATE_SECRET_FILE=$directory/secret
