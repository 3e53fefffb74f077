package deptest

import (
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// topicLayers lists the packages of the log and its features from the lowest layer up. A package belongs to the
// longest entry that is its folder or one above it. It may import its own layer and those before it.
//
// The folders of the features are not layers. A feature's state machine runs inside a partition, so it is far below the
// code that serves its users.
var topicLayers = [][]string{
	slices.Concat(
		under(engine, "wire", "ext", "local", "admit", "overload", "send", "clustertime", "trace", "lineage", "era", "setting"),
		under("topic", "record", "auth"),
		under(feature, "store/storeerr", "schedule/recurring", "queue/settingrecord", "queue/offsets"),
	),
	under(engine, "machine/compact", "machine/copystate", "machine/hold", "machine/messageid"),
	under(engine, "batch"),
	under(feature, "backup", "fanout/fanstate", "group/groupstate", "mirror/mirrorstate", "queue/queuestate", "txn/txnstate"),
	under(engine, "machine", "access"),
	under(engine, "upkeep"),
	under(engine, "partition"),
	under(engine, "request"),
	under(engine, "producer"),
	{"topic"},
	under(feature, "deliver", "group/consume", "ingress/spool", "queue/job"),
	under(feature, "store", "kv", "lease", "schedule", "queue/postponed"),
	under(feature, "store/statehost"),
	under("topic", "queue", "group"),
	under(feature, "group", "scan", "ingress", "fanout", "queue/lanes"),
	under(feature, "queue", "txn"),
}

func under(folder string, names ...string) (paths []string) {
	for _, name := range names {
		paths = append(paths, path.Join(folder, name))
	}
	return paths
}

// topicLayer returns the position of a package in topicLayers, or -1. The add-ons in topic/ have none.
func topicLayer(pkg string) int {
	for dir := pkg; dir == pkg || strings.Contains(dir, "/"); dir = path.Dir(dir) {
		if i := slices.IndexFunc(topicLayers, func(layer []string) bool { return slices.Contains(layer, dir) }); i >= 0 {
			return i
		}
	}
	return -1
}

// packageOf returns the package of a file that sources has returned.
func packageOf(root, file string) string {
	return filepath.ToSlash(strings.TrimPrefix(filepath.Dir(file), root+string(filepath.Separator)))
}

func TestTopicLayers(t *testing.T) {
	root := filepath.Join("..", "..", "..")
	for _, file := range sources(t, root, "topic") {
		dir := packageOf(root, file)
		layer := topicLayer(dir)
		if layer < 0 {
			require.False(t, strings.HasPrefix(dir, "internal/"), "%s has no layer: move it into one, or add it to topicLayers", dir)
			continue
		}

		for _, imported := range imports(t, file) {
			if its := topicLayer(imported); its > layer || its < 0 && strings.HasPrefix(imported, "topic/") {
				t.Errorf("%s imports %s, of a higher layer: declare an interface instead", file, imported)
			}
		}
	}
}

// registry lists the state machines of the features, because every replica must apply every command.
const registry = engine + "/machine"

// featureImports has the other imports by which the log names a feature, each with its reason. Add none.
var featureImports = map[[2]string]string{
	{"topic", feature + "/backup/archiving"}:   "every member holds records for an archive, and waits for it before a deletion",
	{"topic", feature + "/backup/cut"}:         "a leader serves backups without a goroutine, and pauses deliveries for them",
	{"topic", feature + "/mirror/mirrorstate"}: "any member accepts a mirror's records, although its program imports no mirror",

	{engine + "/access", feature + "/backup/archiving"}:         "package topic/archive reaches the member's side through it",
	{"internal/health/status", feature + "/schedule/recurring"}: "the diagnosis recognizes the queues of recurring jobs by their names",
}

// aboveTheLog matches the packages that may import any feature: the features, the add-ons, the code that connects them
// to a node or a command, and the tests.
var aboveTheLog = regexp.MustCompile(`^(topic/|internal/(feature|command|testkit|suite|bench)/|internal/node/(adapter|declare|metrics)$)`)

func TestTheLogNamesNoMoreFeatures(t *testing.T) {
	root := filepath.Join("..", "..", "..")
	found := map[[2]string]bool{}

	for _, top := range []string{"internal", "topic", "membership", "metastore", "raftlog", "storage", "transport"} {
		for _, file := range sources(t, root, top) {
			dir := packageOf(root, file)
			if dir == registry || aboveTheLog.MatchString(dir) {
				continue
			}

			for _, imported := range imports(t, file) {
				edge := [2]string{dir, imported}
				found[edge] = true
				if strings.HasPrefix(imported, feature+"/") && featureImports[edge] == "" {
					t.Errorf("%s imports the feature %s: describe what it needs in %s or package ext", file, imported, registry)
				}
			}
		}
	}

	for edge := range featureImports {
		require.True(t, found[edge], "%s no longer imports %s: remove the entry", edge[0], edge[1])
	}
}
