<?php
// A web application whose sessions phpredis keeps, with the pages of spring/.
session_start();
match ($_SERVER['REQUEST_URI']) {
    '/visit' => $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1,
    '/login' => session_regenerate_id(true),
    '/logout' => session_unset() && session_destroy(),
    '/show' => null,
};
echo $_SESSION['visits'] ?? 0;
