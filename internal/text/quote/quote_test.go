package quote

import (
	"encoding/json"
	"math/rand/v2"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/platform"
)

// samples returns texts made of what shells and terminals treat specially, and of arbitrary bytes other than NUL.
func samples(n int) []string {
	pieces := append(strings.Split("a-=~#!%*?[]{},;&|<>()$`'\"\\ \t\n\n\r\x1b\x7fé\u00a0\u009b\u202e\ufffd\U000e0001😀", ""),
		"$(echo x)", "${HOME}", `\n`, "%s")
	random := rand.New(rand.NewPCG(1, 2))

	all := []string{"", "\n", "a\n\n", "\n\na", "\n'", `CORP\billing`, "\xe2\x80"}
	for range n {
		var text strings.Builder
		for range 1 + random.IntN(6) {
			if random.IntN(8) == 0 {
				text.WriteByte(byte(1 + random.IntN(255)))
			} else {
				text.WriteString(pieces[random.IntN(len(pieces))])
			}
		}
		all = append(all, text.String())
	}
	return all
}

func TestAShellReadsExactlyTheQuotedWords(t *testing.T) {
	platform.NeedUnix(t, "a shell")
	words := samples(400)
	line := Shell(words...)
	require.Equal(t, line, Terminal(line), "printing a command must not change it")
	require.NotContains(t, line, "`")

	for _, shell := range []string{"sh", "bash"} {
		if _, err := exec.LookPath(shell); err != nil && shell != "sh" {
			continue
		}
		command := exec.CommandContext(t.Context(), shell)
		command.Dir = t.TempDir()
		command.Stdin = strings.NewReader(`printf '%s\000' ` + line)
		out, err := command.Output()
		require.NoError(t, err, shell)
		require.Equal(t, words, strings.Split(strings.TrimSuffix(string(out), "\x00"), "\x00"), shell)
	}
}

func TestOrdinaryWordsStayReadable(t *testing.T) {
	require.Equal(t, "-to 0=12,1=15 https://a.b:1/c_d 'café au lait' 'web-*'",
		Shell("-to", "0=12,1=15", "https://a.b:1/c_d", "café au lait", "web-*"))
	require.Equal(t, `'a\x00b'`, Shell("a\x00b"), "it must not name ab")
}

func TestTerminalEscapesOnlyWhatIsNotPrintable(t *testing.T) {
	require.Equal(t, `a\x1b[2J\r\n\t\x00\xff\u007f\u009b\u202eb`, Terminal("a\x1b[2J\r\n\t\x00\xff\x7f\u009b\u202eb"))

	const ordinary = "\"C:\\new\" 'é' `注文` 😀 \ufffd"
	require.Equal(t, ordinary, Terminal(ordinary))
}

func TestJSONKeepsItsMeaning(t *testing.T) {
	line, err := json.Marshal(samples(400))
	require.NoError(t, err)
	escaped := Terminal(string(line))
	require.NotContains(t, escaped, "\u009b")
	require.JSONEq(t, string(line), escaped)
}

func TestAWriterKeepsTheLayoutWhereverItsInputIsSplit(t *testing.T) {
	const text = "é\t😀\x1b\u009b\xe2\x80\n注\n"
	for size := 1; size <= len(text); size++ {
		var out strings.Builder
		w := Writer(&out)
		for i := 0; i < len(text); i += size {
			piece := text[i:min(i+size, len(text))]
			n, err := w.Write([]byte(piece))
			require.NoError(t, err)
			require.Len(t, piece, n)
		}
		require.Equal(t, "é\t😀"+`\x1b\u009b\xe2\x80`+"\n注\n", out.String(), "in pieces of %d bytes", size)
	}
}

func TestSpacesAndJoinersOfOrdinaryTextStay(t *testing.T) {
	const text = "web\u00a0x \u3000 \U0001f469\u200d\U0001f4bb \u0645\u06cc\u200c\u0631\u0648\u0645"
	require.Equal(t, text, Terminal(text))
}
