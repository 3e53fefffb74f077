//go:build integration

package cli

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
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

// startValidating starts a node with -require-json for the topic "j", and returns a function that produces to a topic.
func startValidating(t *testing.T) (l *lone, produce func(in, args string) (code int, errs string)) {
	n, err := parseNode(strings.Fields("-name a -require-json j"), testConsole(nil, io.Discard, io.Discard))
	require.NoError(t, err)
	l = startLone(t, func(cfg *stele.Config) { cfg.Validate = n.Config.Validate })
	l.waitVersion(t)
	mustRun(t, "", "create", "-topic", "j", "-partitions", "1", "-http", l.url)

	return l, func(in, args string) (int, string) {
		code, _, errs := runHere(t.Context(), strings.NewReader(in), append(strings.Fields("produce "+args), "-http", l.url)...)
		return code, errs
	}
}

func TestProduceNamesTheBadLineAndThoseWritten(t *testing.T) {
	l, produce := startValidating(t)
	good := strings.Repeat("1\n", batchLines+302)

	code, errs := produce(good+"{\n1\n", "-topic j")
	require.Equal(t, 1, code)
	require.Equal(t, "cluster produce: line 5303 refused: invalid record: the value is not JSON; acknowledged: only lines 1 to 5000\n", errs)
	require.Equal(t, good[:2*batchLines], mustRun(t, "", "consume", "-topic", "j", "-http", l.url))

	// The lines before the bad one share its batch, so a user must not continue from there.
	_, errs = produce("1\n2\n{\n4\n", "-topic j")
	require.Equal(t, "cluster produce: line 3 refused: invalid record: the value is not JSON; no line was acknowledged\n", errs)

	// Lines with keys succeed or fail one by one.
	_, errs = produce("a=1\na=1\nb={\nc=1\nd={\ne=1\n", "-topic j -key-separator =")
	require.Contains(t, errs, "lines 3, 5 refused: invalid record: the value is not JSON; acknowledged: only lines 1 to 2, 4, 6\n")

	_, err := l.node.CreateTopic(t.Context(), "small", stele.TopicConfig{Compact: true, MaxRecordBytes: 1024})
	require.NoError(t, err)
	_, errs = produce("a=1\nb\nc=1\n", "-topic small -key-separator = -partition 0")
	require.Equal(t, "cluster produce: line 2 refused: invalid record: a compacted topic requires a key; no line was acknowledged\n", errs)
	_, errs = produce("a=1\nb="+strings.Repeat("x", 1024)+"\n", "-topic small -key-separator = -partition 0")
	require.Equal(t, "cluster produce: line 2 refused: invalid record: too large: 1025 bytes, the limit is 1024; no line was acknowledged\n", errs)
}

func TestProduceSkipsBlankLinesOnlyIfTheyAreRefused(t *testing.T) {
	l, produce := startValidating(t)
	consume := func(topic string) string { return mustRun(t, "", "consume", "-topic", topic, "-http", l.url) }

	for _, args := range []string{"-topic j", "-topic j -key-separator ="} {
		code, errs := produce("1\n\n2\n\n \t\n\n", args)
		require.Zero(t, code, errs)
		require.Contains(t, errs, "skipped blank lines, which the topic refuses: 4\n")
	}
	require.Equal(t, "1\n2\n1\n2\n", consume("j"))

	code, errs := produce("1\n\n{\n\n", "-topic j")
	require.Equal(t, 1, code)
	require.Contains(t, errs, "line 3 refused: invalid record")
	require.Equal(t, "1\n2\n1\n2\n", consume("j"))

	code, errs = produce("\n", "-topic missing")
	require.Equal(t, 1, code)
	require.Contains(t, errs, "no such topic")

	mustRun(t, "", "create", "-topic", "raw", "-partitions", "1", "-http", l.url)
	code, errs = produce("1\n\n\n", "-topic raw")
	require.Zero(t, code)
	require.Empty(t, errs)
	require.Equal(t, "1\n\n\n", consume("raw"))
}

func TestALineEndsWithLFOrCRLF(t *testing.T) {
	t.Parallel()
	o := newOperator(t)

	for i, c := range []struct{ flags, in, want string }{
		{"", "1\r\n\r\n2\r\n", "1\n\n2\n"},
		{"", "1\n2\r\n3\r", "1\n2\n3\n"},
		{"", "\xff\xfe4\x00\r\x00\n\x00", "4\n"},
		{"-key-separator =", "k=v\r\n", "v\n"},
		{"", "1\na\rb\r\r\n", "1\na\rb\r\n"},
		{"-strip-cr=false", "1\r\n2\r", "1\r\n2\r\n"},
	} {
		topic := fmt.Sprint(" -topic t", i, " ")
		o.out("create -partitions 1" + topic)
		code, _, errs := o.run(strings.NewReader(c.in), "produce"+topic+c.flags)
		require.Zero(t, code, errs)
		require.Equal(t, c.want, o.out("consume"+topic), "%+q", c)
		require.Empty(t, errs)
	}

	_, _, errs := o.run(strings.NewReader("1\r2\r"), "produce -topic t0")
	require.Contains(t, errs, "end with CR alone")
}

func TestProduceDoesNotDenyAnUnknownOutcome(t *testing.T) {
	longtest.SkipSlow(t)
	addr, _ := fake(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "ok 1 0 0\nunknown 1 timed out\nend 2\n") })
	code, _, errs := runHere(t.Context(), strings.NewReader("a\nb\n"),
		"produce", "-topic", "t", "-at-least-once", "-timeout", "2s", "-http", addr)
	require.Equal(t, 1, code)
	require.Regexp(t, "line 2 may or may not have been appended: .*; acknowledged: only line 1\n", errs)
}

func TestProduceSplitsAtATabAndWarnsOfAnUnusedSeparator(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -partitions 1")

	for _, c := range []struct{ separator, in, last, warning string }{
		{`\t`, "k\tv\n", `"key":"k","value":"v"`, ""},
		{"\t", "l\tw\n", `"key":"l","value":"w"`, ""},
		{`\`, `m\t`, `"key":"m","value":"t"`, ""},
		{"=", "heading\nn=x\nrest\n", `"value":"rest"`, ""},
		{"=", "", `"value":"rest"`, ""},
		{",", "a;b\nc;d\n", `"value":"c;d"`, `cluster produce: no line contains the -key-separator ",", so no record has a key` + "\n"},
	} {
		code, _, errs := runHere(t.Context(), strings.NewReader(c.in), "produce", "-topic", "t", "-key-separator", c.separator, "-http", o.url)
		require.Zero(t, code, errs)
		require.Equal(t, c.warning, errs)
		require.Contains(t, o.out("consume -topic t -from -1 -json"), c.last)
	}
}
