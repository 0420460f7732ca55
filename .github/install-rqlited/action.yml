name: install rqlited
description: Download rqlited and set RQLITED_PATH for the tests
inputs:
  version:
    description: The rqlite release tag, or "latest"
    default: v10.2.7
runs:
  using: composite
  steps:
    - shell: bash
      env:
        VERSION: ${{ inputs.version }}
        GH_TOKEN: ${{ github.token }}
      run: |
        if [ "${VERSION}" = latest ]; then
          VERSION=$(gh release view --repo rqlite/rqlite --json tagName --jq .tagName)
        fi
        name="rqlite-${VERSION}-linux-amd64"
        curl --fail --silent --show-error --location --retry 3 \
          "https://github.com/rqlite/rqlite/releases/download/${VERSION}/${name}.tar.gz" \
          | tar --extract --gzip --directory "${RUNNER_TEMP}"
        echo "RQLITED_PATH=${RUNNER_TEMP}/${name}/rqlited" >> "${GITHUB_ENV}"
