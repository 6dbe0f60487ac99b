"""Confines processes: namespaces, control groups, Landlock and AppArmor."""
