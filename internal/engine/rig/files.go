package rig

import (
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

// Segments returns the partition's segment files on a node, in order.
func (c *Cluster) Segments(id raftlog.NodeID) []string { return c.Files(id, ".seg") }

// Files returns a node's topic files with the given suffix, in order.
func (c *Cluster) Files(id raftlog.NodeID, suffix string) (paths []string) {
	var walk func(dir string)
	walk = func(dir string) {
		names, err := c.Disks[id].List(dir)
		if err != nil {
			return // a file
		}
		for _, name := range names {
			path := dir + "/" + name
			if strings.HasSuffix(name, suffix) {
				paths = append(paths, path)
			} else {
				walk(path)
			}
		}
	}
	walk("data/topics")
	slices.Sort(paths)
	return paths
}

// ReadFiles returns the name and contents of each file.
func (c *Cluster) ReadFiles(id raftlog.NodeID, paths []string) (all []string) {
	for _, path := range paths {
		f, err := c.Disks[id].Open(path)
		require.NoError(c.T, err)
		info, err := f.Stat()
		require.NoError(c.T, err)
		b := make([]byte, info.Size())
		_, err = f.ReadAt(b, 0)
		require.NoError(c.T, err)
		require.NoError(c.T, f.Close())
		all = append(all, path[strings.LastIndex(path, "/"):]+string(b))
	}
	return all
}
