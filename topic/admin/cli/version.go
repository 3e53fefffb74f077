package cli

import (
	"cmp"
	"context"
	"runtime"
	"runtime/debug"

	"github.com/stelelog/stele/metastore"
)

const module = "github.com/stelelog/stele"

// A build is the result of version.
type build struct {
	Version        string `json:"version"`         // of the module
	ClusterVersion uint64 `json:"cluster_version"` // the highest that it supports
	Go             string `json:"go"`
}

func runVersion(_ context.Context, args []string, con console) error {
	f := newFlags("version",
		"Version shows with which Stele this program was built. It asks no node: `{cli} members` shows the cluster's version.", con)
	f.Bool("json", false, "print JSON")
	if err := f.parse(args, false); err != nil {
		return err
	}
	info, _ := debug.ReadBuildInfo() // nil without module support
	b := build{moduleVersion(info), metastore.NewestVersion, runtime.Version()}
	return f.show(b, "Stele %s, up to cluster version %d, built with %s\n", b.Version, b.ClusterVersion, b.Go)
}

// moduleVersion returns Stele's version in a program that is Stele's or imports it. info may be nil.
func moduleVersion(info *debug.BuildInfo) string {
	const unknown = "(devel)"
	if info == nil {
		return unknown
	}
	for _, m := range append([]*debug.Module{&info.Main}, info.Deps...) {
		if m.Path == module {
			return cmp.Or(cmp.Or(m.Replace, m).Version, unknown)
		}
	}
	return unknown
}
