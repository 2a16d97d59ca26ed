# Functions for the scripts that check the working tree against earlier releases. Source this file from the root of the
# repository.

# Prints the released commits, oldest first.
releases() {
    grep '^[0-9a-f]' raft/server/tests/formats/releases.txt
}

# Ends the script successfully if git does not have release $1, as in a source archive or a shallow clone.
skip_without_history() {
    if releases | grep -qxF -- "$1" && ! git cat-file -e "$1^{commit}" 2>/dev/null; then
        echo "skipped: this checkout has no git history back to release $1"
        exit 0
    fi
}

# Prints the path of a directory with the source code of revision $1. The directory is kept, so that later runs reuse its
# build.
release_source() {
    local commit source
    commit=$(git rev-parse --verify --quiet "$1^{commit}") || { echo "unknown git revision $1" >&2; return 2; }
    source=$(realpath -m "${CARGO_TARGET_DIR:-target}")/releases/$commit
    if [ ! -d "$source" ]; then
        rm -rf "$source.new"
        mkdir -p "$source.new"
        git archive "$commit" | tar --extract --directory "$source.new" || return
        mv "$source.new" "$source"
    fi
    echo "$source"
}
