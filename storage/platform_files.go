package storage

import "strings"

// isPlatformEntry reports whether name is one that file systems, operating systems
// and backup tools create by themselves. No topic directory has such a name.
func isPlatformEntry(name string) bool {
	switch strings.ToLower(name) {
	case "lost+found", ".snapshot", ".snapshots", "~snapshot", ".snap", ".zfs", "aquota.user", "aquota.group", "cachedir.tag",
		"system volume information", "$recycle.bin", "thumbs.db", "desktop.ini",
		".appledouble", ".fseventsd", ".spotlight-v100", ".trashes", "__macosx",
		"@eadir", "#recycle", "#snapshot":
		return true
	}
	return false
}

// ignoredInHome reports whether an entry at the top of a node's directory belongs
// to other software and is left alone. Stele creates no hidden files there.
func ignoredInHome(name string) bool {
	return strings.HasPrefix(name, ".") || isPlatformEntry(name)
}
