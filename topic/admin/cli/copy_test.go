//go:build integration

package cli

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func (o operator) append(topic string, records ...stele.Record) {
	p, err := o.node.NewProducer(stele.ProducerConfig{})
	require.NoError(o, err)
	defer p.Close(o.Context())

	_, err = p.Produce(o.Context(), topic, records...)
	require.NoError(o, err)
}

// stored describes each record of a topic exactly, by partition.
func (o operator) stored(topic string) map[uint32][]string {
	reader, err := o.node.NewTopicReader(o.Context(), stele.TopicReaderConfig{Topics: []string{topic}, StopAtEnd: true})
	require.NoError(o, err)
	defer reader.Close()

	all := map[uint32][]string{}
	for r, err := range reader.Records(o.Context()) {
		require.NoError(o, err)
		all[r.Partition] = append(all[r.Partition], fmt.Sprintf("%#v %#v %#v %d", r.Key, r.Value, r.Headers, r.Timestamp.UnixMilli()))
	}
	return all
}

func TestProduceReadsWhatTheCommandsPrintAsJSON(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t")
	o.append("t",
		stele.Record{Key: []byte("k"), Value: []byte("two\nlines\r\n\u2028\u202e\x1b\x7f\x00")},
		stele.Record{Key: []byte("\xff\n"), Value: []byte("\x01\xfe\n"), Timestamp: time.UnixMilli(1234)},
		stele.Record{Key: []byte("tombstone"), Headers: []stele.Header{{Key: "why", Value: []byte("erased")}}},
		stele.Record{Key: []byte{}, Value: []byte{}, Timestamp: time.UnixMilli(0)},
		stele.Record{Headers: []stele.Header{{Key: "h"}, {Key: "h", Value: []byte{}}, {Key: "\xff", Value: []byte("\xfe")}, {}}},
		stele.Record{},
	)
	want := o.stored("t")
	require.Len(t, want[0], 6)

	for i, command := range []string{"consume", "scan", "group consume -group g -n 6"} {
		lines := o.out(command + " -topic t -json")
		require.Contains(t, lines, `"headers":[{"key":"why","value":"erased"}]`, command)

		to := fmt.Sprint("copy", i)
		o.out("create -topic " + to)
		code, _, errs := o.run(strings.NewReader(lines), "produce -input json -topic "+to)
		require.Zero(t, code, errs)
		require.Empty(t, errs)
		require.Equal(t, want, o.stored(to), command)
	}
}

func TestACopyAsJSONKeepsEachKeyInItsPartitionAndOrder(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -partitions 3")
	o.out("create -topic copy -partitions 3 -compact")
	var records []stele.Record
	for i := range 40 {
		records = append(records, stele.Record{Key: fmt.Append(nil, i%10), Value: fmt.Append(nil, i)})
	}
	o.append("t", records...)

	code, _, errs := o.run(strings.NewReader(o.out("consume -topic t -json")), "produce -topic copy -input json")
	require.Zero(t, code, errs)
	require.Len(t, o.stored("t"), 3)
	require.Equal(t, o.stored("t"), o.stored("copy"))
}

// Other JSON must not pass for a record without a value, which would delete its key.
func TestProduceReadsJSONAsEditorsSaveIt(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t")

	const file = "\ufeff" + `{"value":"v"}` + "\r\n\r\n"
	code, _, errs := o.run(strings.NewReader(file+file+"\n"), "produce -topic t -input json")
	require.Zero(t, code, errs)

	status, text := o.do(t, "POST", "/topics/t/records?input=json", file+file+"\n")
	require.Equal(t, 200, status, text)
	require.Len(t, o.stored("t")[0], 4)

	// The lines in an error are still those of the file.
	_, _, errs = o.run(strings.NewReader(file+"text\n"), "produce -topic t -input json")
	require.Contains(t, errs, "line 3 is no record")
	_, text = o.do(t, "POST", "/topics/t/records?input=json", file+"text\n")
	require.Contains(t, text, "line 3 is no record")
}

func TestProduceRefusesJSONThatIsNoRecord(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t")

	const good = `{"value":"v"}` + "\n"
	bad := []string{
		`text`, `null`, `{}`, `{"key":"k","name":"n"}`, `{"key":"k","value":{"a":1}}`, `{"value":"a"} text`, `{"value":"a"`, `[{"value":"a"}]`,
		`{"value":"a","value64":"YQ=="}`, `{"value64":"?"}`, "{\"value\":\"\xff\"}", `{"headers":[{"key":"a","key64":"YQ=="}]}`,
	}
	for _, line := range bad {
		code, _, errs := o.run(strings.NewReader(good+line+"\n"+good), "produce -topic t -input json")
		require.Equal(t, 1, code, "%s: %s", line, errs)
		require.Regexp(t, `line 2 is no record: .*acknowledged: only line 1`, errs, line)

		status, text := o.do(t, "POST", "/topics/t/records?input=json", good+line+"\n")
		require.Equal(t, 400, status, "%s: %s", line, text)
		require.Contains(t, text, "line 2", line)
	}
	require.Len(t, o.stored("t")[0], len(bad))

	for _, flags := range []string{"-input xml", "-input json -key-separator ="} {
		code, _, errs := o.run(nil, "produce -topic t "+flags)
		require.Equal(t, 2, code, errs)
	}
	for _, query := range []string{"input=xml", "input=json&key-separator=x"} {
		status, text := o.do(t, "POST", "/topics/t/records?"+query, good)
		require.Equal(t, 400, status, text)
	}
}

func TestPlainOutputNamesTheWayToCopyOnceALineBreakAppears(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic plain")
	o.out("create -topic broken")
	o.append("plain", stele.Record{Value: []byte("a")}, stele.Record{Key: []byte("\n"), Value: []byte("b")})
	o.append("broken", stele.Record{Value: []byte("{\n}")}, stele.Record{Value: []byte("[\n]")})

	const advice = "`cluster produce -input json`"
	for _, command := range []string{"consume", "scan", "group consume -group g -n 2"} {
		code, out, errs := o.run(nil, command+" -topic broken")
		require.Zero(t, code, errs)
		require.Equal(t, "{\n}\n[\n]\n", out, command)
		require.Equal(t, 1, strings.Count(errs, advice), "%s: %s", command, errs)

		_, out, errs = o.run(nil, command+" -topic plain")
		require.Equal(t, "a\nb\n", out, command)
		require.NotContains(t, errs, advice, command)
	}
}

func TestProduceTakesJSONAsValuesUnlessItIsTold(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t")

	const own = `{"key":"k","value":"v"}` + "\n"
	code, _, errs := o.run(strings.NewReader(own), "produce -topic t -json")
	require.Zero(t, code, errs)
	require.Empty(t, errs)

	printed := o.out("consume -topic t -json")
	code, _, errs = o.run(strings.NewReader(printed+printed), "produce -topic t")
	require.Zero(t, code, errs)
	require.Equal(t, 1, strings.Count(errs, "-input json"), errs)
	require.Equal(t, own+printed+printed, o.out("consume -topic t"))
}

func TestProduceReadsAStreamOfJSONValues(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t")

	const indented = "{\r\n  \"key\": \"k\",\n\n  \"value\": \"} <a>\"\n}\n"
	const file = "\ufeff" + indented + `{"value":"b"} {"value":"c"}{` + "\n" + `"value":"d"}`
	code, _, errs := o.run(strings.NewReader(file), "produce -topic t -input json")
	require.Zero(t, code, errs)
	status, text := o.do(t, "POST", "/topics/t/records?input=json", file)
	require.Equal(t, 200, status, text)
	require.Equal(t, strings.Repeat("} <a>\nb\nc\nd\n", 2), o.out("consume -topic t"))

	// An error names the lines of the file, so that the user can continue after them.
	for _, rest := range []string{"{\n  \"name\": 1\n}\n", "{\n  \"value\": \"cut off\"\n"} {
		code, _, errs = o.run(strings.NewReader(indented+rest), "produce -topic t -input json")
		require.Equal(t, 1, code, errs)
		require.Regexp(t, `line 6 is no record: .*acknowledged: only lines 1 to 5\n`, errs)

		_, text = o.do(t, "POST", "/topics/t/records?input=json", indented+rest)
		require.Contains(t, text, "line 6 is no record")
	}
	require.Len(t, o.stored("t")[0], 10)

	o.out("create -topic keyed -compact")
	_, _, errs = o.run(strings.NewReader("{\n\"value\": \"v\"\n}\n"), "produce -topic keyed -input json")
	require.Contains(t, errs, "lines 1 to 3 refused")
}

func TestACopyHasARedrivenJobOnce(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t")
	o.out("create -topic copy")
	f := feature.On(t, o.node)
	q := f.QueueWithLetters("t")
	f.Write("t", 0, feature.Words("a b")...)
	f.Redrive(q, 2)

	code, _, errs := o.run(strings.NewReader(o.out("consume -topic t -json")), "produce -topic copy -input json")
	require.Zero(t, code, errs)
	require.Equal(t, "a b", f.RawText("copy"))
}
