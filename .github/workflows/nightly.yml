# The long checks. All logic belongs in the scripts in .ci, which also run on a developer's machine.
# This workflow has never been run.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v7
        with:
          # Without the history, the checks against earlier releases are skipped.
          fetch-depth: 0
      - run: .ci/prepare-ubuntu
      - name: Install Maelstrom
        run: |
          sudo apt-get install --yes --no-install-recommends default-jre-headless gnuplot-nox graphviz
          curl --fail --location https://github.com/jepsen-io/maelstrom/releases/download/v0.2.4/maelstrom.tar.bz2 |
            tar --extract --bzip2 --directory "$RUNNER_TEMP"
          echo "$RUNNER_TEMP/maelstrom" >>"$GITHUB_PATH"
      # It takes several hours. GitHub ends a job after six, so stop in time to upload the failed runs.
      - run: .ci/nightly
        timeout-minutes: 330
        env:
          # Ubuntu's AppArmor rules allow the sandbox of the runner's Chrome, but not that of its Chromium.
          QUORATE_CHROMIUM: /usr/bin/google-chrome
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: failed-runs
          path: |
            store/fuzz/found
            store/sweeps
            target/screenshots
          if-no-files-found: ignore
