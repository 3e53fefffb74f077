//go:build !unix

package fileowner

import "io/fs"

func copyAccess(string, fs.FileInfo) error { return nil }

func giveAway(string, fs.FileInfo) error { return nil }
