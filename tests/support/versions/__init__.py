"""Earlier releases, packages and updates."""
