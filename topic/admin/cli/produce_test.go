//go:build integration

package cli

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A line that no record can hold is refused by its number, and not read to its
// end.
func TestReadBatchTooLong(t *testing.T) {
	endless := &counter{r: io.MultiReader(strings.NewReader("a\n\n"), xs{})}
	p := producing{partition: -1}
	r := bufio.NewReader(endless)
	batch, err := p.readBatch(r)
	require.NoError(t, err)
	require.Len(t, batch, 2)
	_, err = p.readBatch(r)
	require.ErrorContains(t, err, "line 3: it is too long: a record holds at most 16777216 bytes")
	require.Less(t, endless.n, int64(api.MaxBody+1<<20))

	exactly := strings.Repeat("x", api.MaxRecord)
	batch, err = p.readBatch(bufio.NewReader(strings.NewReader(exactly)))
	require.NoError(t, err)
	require.Len(t, batch[0].text, api.MaxRecord)
	_, err = p.readBatch(bufio.NewReader(strings.NewReader(exactly + "x\n")))
	require.ErrorContains(t, err, "too long")
	p.separator = "::"
	_, err = p.readBatch(bufio.NewReader(strings.NewReader("k::" + exactly[1:] + "\n")))
	require.NoError(t, err, "the separator is no part of the record")
}

type counter struct {
	r io.Reader
	n int64
}

func (c *counter) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	c.n += int64(n)
	return n, err
}

// xs never ends.
type xs struct{}

func (xs) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = 'x'
	}
	return len(p), nil
}

func TestTypedInput(t *testing.T) {
	l := startLone(t)
	l.waitVersion(t)
	do := func(in, args string) string { return mustRun(t, in, append(strings.Fields(args), "-http", l.url)...) }
	do("", "create -topic t -partitions 16")
	require.Regexp(t, `168h.*1000000000`, do("", "retain -topic t -keep-age 7d -keep-bytes 1GB"))

	for _, in := range []string{"k=v\n", "\ufeffk=v\n", "\xff\xfek\x00=\x00v\x00\n\x00", "\xfe\xff\x00k\x00=\x00v\x00\n", ""} {
		do(in, "produce -topic t -key-separator =")
	}
	status, _ := l.do(t, "POST", "/topics/t/records?key-separator=%3D", "\ufeffk=v\n")
	require.Equal(t, 200, status)
	require.Equal(t, strings.Repeat("v\n", 5), do("", fmt.Sprint("consume -topic t -partition ", stele.PartitionOf([]byte("k"), 16))))

	do("", "create -topic raw -partitions 1")
	for _, in := range []string{"\ufeffa\n", "\xff", "\xef\xbb\n"} {
		do(in, "produce -topic raw")
	}
	require.Equal(t, "a\n\xff\n\xef\xbb\n", do("", "consume -topic raw"))

	do("", "group consume -group g -topic raw -n 1")
	var members api.ClusterAnswer
	require.NoError(t, json.Unmarshal([]byte(do("", "members -json")), &members))
	require.Equal(t, 16+1+16, members.Members[0].Replicas, "with the coordinators of groups")
}
