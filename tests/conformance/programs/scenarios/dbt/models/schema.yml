version: 2
models:
  - name: history
    columns:
      - name: id
        data_tests: [unique, not_null]
