package cli

import (
	"cmp"
	"context"
	"runtime"
	"runtime/debug"

	"github.com/stelelog/stele/metastore"
)

const module = "github.com/stelelog/stele"

// release names this source: the last release, followed by "+unreleased" once anything has changed since.
// The module's version cannot do that, because the repository has no tags and a build may lack VCS information.
const release = "0.14.0+unreleased"

// A build is the result of version.
type build struct {
	Version        string `json:"version"`         // of the module
	ClusterVersion uint64 `json:"cluster_version"` // the highest that it supports
	Go             string `json:"go"`
	Release        string `json:"release"`
}

func runVersion(_ context.Context, args []string, con console) error {
	f := newFlags("version",
		"Version shows the release of Stele that this program was built from. "+
			"The suffix +unreleased means that the source has changed since that release. The command contacts no node. "+
			"To see the cluster version of a running cluster, use `{cli} members -json`.", con)
	f.Bool("json", false, "print JSON")
	if err := f.parse(args, false); err != nil {
		return err
	}

	info, _ := debug.ReadBuildInfo() // nil without module support
	b := build{
		Version:        moduleVersion(info),
		ClusterVersion: metastore.NewestVersion,
		Go:             runtime.Version(),
		Release:        release,
	}
	return f.show(b, "Stele %s, up to cluster version %d, built with %s from module version %s\n",
		b.Release, b.ClusterVersion, b.Go, b.Version)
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
