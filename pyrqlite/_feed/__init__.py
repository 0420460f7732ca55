"""The change log: triggers append the keys of changed rows, and readers fetch the rows in the same snapshot."""
