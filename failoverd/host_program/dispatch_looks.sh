# Run the most frequent read-only verbs here, before the shell parses the rest of an installed file.
case $FD_verb in status | reach) "verb_$FD_verb" </dev/null ;; esac
