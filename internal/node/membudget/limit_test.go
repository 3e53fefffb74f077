package membudget

import (
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func TestCgroupLimit(t *testing.T) {
	const v1, v2 = "/sys/fs/cgroup/memory", "/sys/fs/cgroup"
	for name, c := range map[string]struct {
		groups string
		files  map[string]string
		want   Limit
	}{
		"not Linux":    {},
		"v2 container": {"0::/\n", map[string]string{v2 + "/memory.max": "1000\n", v2 + "/memory.high": "max\n"}, Limit{1000, v2 + "/memory.max"}},
		"v2 throttled": {"0::/\n", map[string]string{v2 + "/memory.max": "1000\n", v2 + "/memory.high": "900\n"}, Limit{900, v2 + "/memory.high"}},
		"v2 unlimited": {"0::/a\n", map[string]string{v2 + "/a/memory.max": "max\n"}, Limit{}},
		"v2 ancestor": {"0::/a.slice/b:c.service\n", map[string]string{
			v2 + "/a.slice/memory.max": "500\n", v2 + "/a.slice/b:c.service/memory.max": "1000\n", v2 + "/other/memory.max": "1\n",
		}, Limit{500, v2 + "/a.slice/memory.max"}},
		"v1 container": {"5:cpu,cpuacct:/other\n4:memory:/docker/1\n0::/\n", map[string]string{
			v1 + "/memory.limit_in_bytes": "1000\n", v1 + "/other/memory.limit_in_bytes": "1\n",
		}, Limit{1000, v1 + "/memory.limit_in_bytes"}},
		"v1 ECS task": {"4:memory:/ecs/task/container\n", map[string]string{
			v1 + "/memory.limit_in_bytes": "9223372036854771712\n",
			v1 + "/memory.stat":           "cache 1\nhierarchical_memory_limit 1000\nhierarchical_memsw_limit 2000\n",
		}, Limit{1000, v1 + "/memory.stat"}},
		"v1 unlimited hierarchy": {"4:memory:/\n", map[string]string{
			v1 + "/memory.stat": "cache 1\nhierarchical_memory_limit 9223372036854771712\n",
		}, Limit{}},
		"v1 unlimited": {"4:memory:/\n", map[string]string{v1 + "/memory.limit_in_bytes": "9223372036854771712\n"}, Limit{}},
		"malformed":    {"x\n0::/../..\n", map[string]string{v2 + "/memory.max": "-1\n", "/sys/memory.max": "1\n"}, Limit{}},
	} {
		root := fstest.MapFS{}
		if c.groups != "" {
			root["proc/self/cgroup"] = &fstest.MapFile{Data: []byte(c.groups)}
		}
		for file, text := range c.files {
			root[file[1:]] = &fstest.MapFile{Data: []byte(text)}
		}
		require.Equal(t, c.want, cgroupLimit(root), name)
	}
}

func TestBudgetOfALimit(t *testing.T) {
	for limit, want := range map[int64]int64{0: Default, 100 << 20: Min, 256 << 20: 128 << 20, 2 << 30: 1 << 30} {
		require.Equal(t, want, Limit{Bytes: limit}.Budget(50), limit)
	}
}
