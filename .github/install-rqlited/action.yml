name: install rqlited
description: Put a real rqlited where the tests look for it
inputs:
  version:
    description: The tag of a release
    default: v10.2.7
runs:
  using: composite
  steps:
    - shell: bash
      env:
        VERSION: ${{ inputs.version }}
      run: |
        name="rqlite-${VERSION}-linux-amd64"
        curl --fail --silent --show-error --location --retry 3 \
          "https://github.com/rqlite/rqlite/releases/download/${VERSION}/${name}.tar.gz" \
          | tar --extract --gzip --directory "${RUNNER_TEMP}"
        echo "RQLITED_PATH=${RUNNER_TEMP}/${name}/rqlited" >> "${GITHUB_ENV}"
