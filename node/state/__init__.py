"""The state directory and the SQLite databases in it. node/store/ puts them to use."""
