import sys

from rqlite_embedded.cli import main

sys.exit(main())
