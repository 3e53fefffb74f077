package release

import (
	"path/filepath"

	"github.com/stelelog/stele"
)

// FleetDir holds a second cluster in fixtures since release 0.7.0. Two of its three members are
// disposable, and it has only LiveTopic.
const FleetDir = "fleet"

// FixedMember names the member of that cluster that is not disposable.
const FixedMember = "a"

// FleetConfigs is like [Configs], for the cluster in a fixture's FleetDir.
func FleetConfigs(dir string) []stele.Config {
	configs := Configs(filepath.Join(dir, FleetDir))
	for i := range configs {
		configs[i].Disposable = configs[i].Name != FixedMember
	}
	return configs
}
