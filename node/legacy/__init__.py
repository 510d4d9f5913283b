"""Readers of the formats that earlier releases stored (D19). Nothing writes them."""
