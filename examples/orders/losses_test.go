//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// TestThreeLosses keeps the archive settings of docs/tutorial.md from the first day through three losses of all
// disks, with real processes.
func TestThreeLosses(t *testing.T) {
	longtest.Skip(t)
	s, all := newSite(t), []string{"a", "b", "c"}
	s.env = append(s.env, "STELE_ARCHIVE=archive", "STELE_RESTORE_ARCHIVE=auto")
	store := filepath.Join(s.dir, "archive")
	each := func(do func(string)) {
		for _, name := range all {
			do(name)
		}
	}
	start := func(name string) { s.start(name) }
	waitsForTheStore := func() {
		s.awaitCode("restore_failed", all...)
		require.Contains(t, get(s.nodes["a"].admin, "/ready"), "stele archive init")
		require.Contains(t, get(s.nodes["a"].serve, "/orders/1"), "503")
		require.NoDirExists(t, store)
	}
	orders := 0
	servesAll := func() {
		s.awaitCode("ready", all...)
		s.awaitOrders("c", 0, orders)
		s.order("b", orders, orders+20)
		orders += 20
		require.Equal(t, orders, strings.Count(s.stele("scan", "-topic", "orders"), "\n"))
		s.awaitMails(orders)
		s.stele("archive", "sync")
	}
	require.NoError(t, os.Mkdir(filepath.Join(s.dir, "mail"), 0o700))

	t.Log("the first day")
	each(start)
	waitsForTheStore()
	require.NoError(t, os.Mkdir(store, 0o700))
	s.stele("archive", "init", "-store", "archive", "-cluster", "orders")
	servesAll()

	t.Log("the first loss")
	each(s.destroy)
	each(start)
	servesAll()

	t.Log("the second, and the store is not mounted")
	each(s.destroy)
	require.NoError(t, os.Rename(store, store+"-away"))
	each(start)
	waitsForTheStore()
	require.NoError(t, os.Rename(store+"-away", store))
	servesAll()

	t.Log("the third, and a lifecycle rule has removed the label and the markers")
	each(s.destroy)
	require.NoError(t, os.Remove(filepath.Join(store, "label")))
	require.NoError(t, os.RemoveAll(filepath.Join(store, "histories")))
	each(start)
	servesAll()

	t.Log("a restart")
	each(s.kill)
	each(start)
	servesAll()
	require.Equal(t, 1+4, strings.Count(s.stele("archive", "histories", "-store", "archive"), "\n"))
	require.FileExists(t, filepath.Join(store, "label"))
}
