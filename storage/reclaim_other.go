//go:build !linux

package storage

import "os"

// Only Linux tells whether a file is still in use, so other systems free files at once.

func openLarge(string, int64) *os.File { return nil }

func soleUser(*os.File) (size int64, ok bool) { return 0, false }
