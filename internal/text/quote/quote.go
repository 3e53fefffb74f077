// Package quote keeps users' text from acting on a shell or a terminal. Each name in a command that
// is printed for pasting goes through [Shell], and each message that is printed through [Terminal].
//
// Terminal never changes a result of Shell, so a command stays correct inside any message.
package quote

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// plainWord matches the words that mean only themselves. zsh expands one that begins with "=".
var plainWord = regexp.MustCompile(`^[\w.,:/@+-][\w.,:=/@+-]*$`)

// Shell returns a line from which a POSIX shell reads exactly the given words. The line is printable,
// and has no backquote, because messages put commands between backquotes.
//
// No argument can hold a NUL byte. It becomes the text \x00, since dropping it could name another object.
func Shell(words ...string) string {
	quoted := make([]string, len(words))
	for i, word := range words {
		quoted[i] = shellWord(word)
	}
	return strings.Join(quoted, " ")
}

func shellWord(word string) string {
	if word == "" {
		return "''"
	}
	if plainWord.MatchString(word) {
		return word
	}

	word = strings.ReplaceAll(word, "\x00", `\x00`)
	rest := strings.TrimRight(word, "\n")
	finalLineFeeds := len(word) - len(rest)

	var out strings.Builder
	for rest != "" {
		n := literalPrefix(rest)
		if n > 0 {
			out.WriteString("'" + strings.ReplaceAll(rest[:n], "'", `'\''`) + "'")
		} else {
			n = encodedPrefix(rest)
			out.WriteString(`"$(printf '`)
			for _, b := range []byte(rest[:n]) {
				fmt.Fprintf(&out, `\%03o`, b)
			}
			out.WriteString(`')"`)
		}
		rest = rest[n:]
	}

	// $(...) drops the line feeds at the end of its output. IFS holds a space, a tab and a line feed.
	return out.String() + strings.Repeat(`"${IFS#??}"`, finalLineFeeds)
}

// literalPrefix returns how many bytes at the start of text can stand between single quotes.
func literalPrefix(text string) int {
	beforeBackquote, _, _ := strings.Cut(text, "`")
	return prefixOf(beforeBackquote, strconv.IsPrint) // a paste may turn any other space into a plain one
}

// encodedPrefix returns how many bytes at the start of text one printf must produce. They include
// the character after a line feed, because $(...) would otherwise drop the line feed.
func encodedPrefix(text string) (n int) {
	for n < len(text) {
		r, size := utf8.DecodeRuneInString(text[n:])
		n += size
		if r != '\n' && literalPrefix(text[n:]) > 0 {
			break
		}
	}
	return n
}

// Terminal returns text as one line, with an escape such as \n, \x1b or \u202e in place of whatever
// could control a terminal, reorder text or hide in it. All other text, including backslashes, stays.
//
// The escapes of the characters that JSON allows in a string are those of JSON, so a line of JSON
// keeps its meaning.
func Terminal(text string) string {
	n := prefixOf(text, isHarmless)
	if n == len(text) {
		return text
	}

	var out strings.Builder
	for n < len(text) {
		r, size := utf8.DecodeRuneInString(text[n:])
		out.WriteString(text[:n])
		if invalid := r == utf8.RuneError; invalid || r < ' ' {
			out.WriteString(strings.Trim(strconv.Quote(text[n:n+size]), `"`))
		} else {
			for _, unit := range utf16.AppendRune(nil, r) {
				fmt.Fprintf(&out, `\u%04x`, unit)
			}
		}

		text = text[n+size:]
		n = prefixOf(text, isHarmless)
	}
	return out.String() + text
}

// isHarmless reports whether r belongs to ordinary text. Emoji and Persian words contain the two joiners.
func isHarmless(r rune) bool { return strconv.IsGraphic(r) || r == '\u200c' || r == '\u200d' }

// prefixOf returns how many bytes at the start of text are valid UTF-8 of allowed characters.
func prefixOf(text string, allowed func(rune) bool) int {
	for i, r := range text {
		if ' ' <= r && r <= '~' {
			continue
		}
		invalid := r == utf8.RuneError && !strings.HasPrefix(text[i:], "\ufffd")
		if invalid || !allowed(r) {
			return i
		}
	}
	return len(text)
}
