# The long checks. All logic belongs in the scripts in .ci, which also run on a developer's machine.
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
      - uses: actions/checkout@v5
        with:
          # `.ci/rolling-upgrade` needs the latest release.
          fetch-depth: 0
      - run: .ci/prepare-ubuntu
      # It takes several hours. GitHub ends a job after six, so stop in time to upload the failed runs.
      - run: .ci/nightly
        timeout-minutes: 330
        env:
          # Ubuntu's AppArmor rules allow the sandbox of the runner's Chrome, but not that of its Chromium.
          QUORATE_CHROMIUM: /usr/bin/google-chrome
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: failed-runs
          path: |
            store/fuzz/found
            store/sweeps
            target/screenshots
          if-no-files-found: ignore
